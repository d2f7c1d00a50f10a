"""No order of the calls around and past a pivot breaks a guarantee, and the enumeration finds planted faults.

`pytest -s` prints the numbers of states.
"""

from typing import NamedTuple

import psycopg
import pytest

from tests.rescind.ledger.orders import pending_models as pending
from tests.rescind.ledger.orders import pivot_models as models
from tests.rescind.ledger.orders import sibling_models as siblings
from tests.rescind.ledger.orders.pivot_search import Model, PivotSearch
from tests.support.exemptions import count_exemptions

pytestmark = pytest.mark.ci

AROUND, PAST = models.AROUND_THE_PIVOT, models.PAST_THE_PIVOT
KEYED, NUMBERED = siblings.EXPLICIT_KEY, siblings.GENERATED_KEY


class Fault(NamedTuple):
    """A replacement in a function's text, and the guarantee that it breaks."""

    function: str
    rule: str
    replacement: str
    guarantee: str
    model: Model = AROUND


FAULTS = {
    "a running pivot does not count": Fault(
        "standing_pivot", "not in ('absent',", "not in ('intended', 'absent',", models.WRONGFUL_ROLLBACK
    ),
    "a pivot in doubt does not count": Fault(
        "standing_pivot", "not in ('absent',", "not in ('in_doubt', 'absent',", models.WRONGFUL_ROLLBACK
    ),
    "the workflow may unwind": Fault("store", "goes_forward(entered)", "false", models.WRONGFUL_ROLLBACK),
    "a savepoint undoes an earlier step": Fault(
        "is_held_by_pivot", "e.seq <= pivot.seq or", "", models.WRONGFUL_REFUND
    ),
    "a refund does not wait for the pivot's undo": Fault(
        "is_held_by_pivot", "e.seq >= pivot.seq", "true", models.WRONGFUL_REFUND
    ),
    "a waived pivot releases the refund": Fault(
        "standing_pivot", "or has_residue(e)", "", models.WRONGFUL_REFUND
    ),
    "a stopped saga is not recorded": Fault(
        "stop_saga", "if not exists (", "if false and exists (", models.SILENT_STOP
    ),
    "a reset repeats a call that was replaced": Fault(
        "answer_past_pivot", "was.state <> 'absent' or", "true or", models.SECOND_BILL, PAST
    ),
    "a reset repeats a call whose replacement is about to begin": Fault(
        "was_replaced", "state = 'granted'", "false", models.SECOND_BILL, PAST
    ),
    "a step is called again while another run calls it": Fault(
        "recall_decision", "e.unproven <> '{}'", "false", models.SECOND_BILL, PAST
    ),
    "a step is declared absent while it runs": Fault(
        "resolve", "was.landing > clock_timestamp()", "false", models.SECOND_BILL, PAST
    ),
    "a failed step counts as done": Fault(
        "recall_decision", "e.state = 'applied' and", "", models.FALSE_COMMIT, PAST
    ),
    "a keyed pivot does not count": Fault(
        "pivot_step", "this.pivots is not null", "key_of(this.id) is null", models.WRONGFUL_ROLLBACK, KEYED
    ),
    "a pivot's name has the key": Fault(
        "pivot_step", "then step_name(", "then key_of(this.id) || step_name(", siblings.WRONG_NAME, KEYED
    ),
    "an explicit key blocks later sagas": Fault(
        "unfinished_siblings", "'~,'", "'~~'", siblings.SIBLING_STOPPED, KEYED
    ),
    "a saga blocks only once it is settled": Fault(
        "unfinished_siblings", "report is not null or", "", siblings.PAID_AGAIN, NUMBERED
    ),
    "a pending pivot is not listed": Fault(
        "holds_up_saga", "is_pending(this, e)", "false", models.SILENT_STOP, pending.PENDING_PIVOT
    ),
    "an old lookup overrules a confirmation": Fault(
        "settle",
        "is_pending(entered, was)",
        "was.state = 'applied'",
        pending.LOST_PAYMENT,
        pending.PENDING_PIVOT,
    ),
    "a paid step stays pending": Fault(
        "end_pending_step", "- 'is_pending'", "", pending.ENDLESS_WAIT, pending.PENDING_PIVOT
    ),
    "a declined step stays applied": Fault(
        "end_pending_step", "become.state := verdict;", "", pending.NEEDLESS_VOID, pending.PENDING_BILL
    ),
}


@count_exemptions("ledger states")
def _search_all_orders(connection: psycopg.Connection, model: Model) -> PivotSearch:
    search = PivotSearch(connection, model)
    search.run()
    print(f"{len(search.orders)} states and {search.call_count} calls")  # noqa: T201  (the size of the search)
    assert not search.violations, "\n".join(f"{name}: {order}" for name, order in search.violations.items())
    return search


@pytest.mark.parametrize(
    ("model", "statuses"),
    [
        (AROUND, {"running", "needs_a_person", "stalled", "being_undone"}),
        (PAST, {"running", "needs_a_person", "stalled"}),
    ],
    ids=["around", "past"],
)
def test_no_order_of_calls_breaks_a_guarantee(
    orders_connection: psycopg.Connection, model: Model, statuses: set[str]
) -> None:
    search = _search_all_orders(orders_connection, model)
    assert {ledger.status for _, ledger in search.orders} >= statuses
    if model is AROUND:  # both an absent pivot and an operator can release the refund
        refunds = {
            (world.is_undo_requested, ledger.steps[1:])
            for world, ledger in search.orders
            if world.is_refunding
        }
        assert refunds >= {(False, ("absent",)), (False, ("resolved",)), (True, ("undone",))}
    else:
        sealed = {(world.run, world.billed) for world, ledger in search.orders if ledger.state == "sealed"}
        assert sealed == {(run, (step,)) for run in (1, 2) for step in (3, 4)}


@pytest.mark.release
@pytest.mark.parametrize("model", [KEYED, NUMBERED], ids=["explicit", "generated"])
@pytest.mark.one_case
def test_no_order_beside_a_sibling_breaks_a_guarantee(
    orders_connection: psycopg.Connection, model: Model
) -> None:
    orders = _search_all_orders(orders_connection, model).orders
    assert {world.sibling for world, ledger in orders if ledger.has_stopped} == {
        "new",
        "paid",
        "committed",
        "undone",
    }


def test_pending_pivot_commits_if_paid_and_rolls_back_if_declined(
    orders_connection: psycopg.Connection,
) -> None:
    orders = _search_all_orders(orders_connection, pending.PENDING_PIVOT).orders
    ends = {(world.payment, ledger.state) for world, ledger in orders if ledger.state != "open"}
    assert ends == {("paid", "sealed"), ("declined", "unwinding")}


@pytest.mark.release
def test_pending_bill_is_called_again_only_if_it_has_no_effect(orders_connection: psycopg.Connection) -> None:
    orders = _search_all_orders(orders_connection, pending.PENDING_BILL).orders
    assert {world.payment for world, _ in orders if world.is_called_again} == {"declined", "voided"}
    assert {world.run for world, ledger in orders if ledger.state == "sealed"} == {1, 2}


@pytest.mark.release
@pytest.mark.parametrize(
    "fault",
    [
        pytest.param(fault, id=name, marks=() if fault.model in (AROUND, PAST) else pytest.mark.soak)
        for name, fault in FAULTS.items()
    ],
)
def test_planted_fault_is_found(orders_connection: psycopg.Connection, fault: Fault) -> None:
    find = "select pg_get_functiondef(oid) from pg_proc where pronamespace = 'rescind'::regnamespace and proname = %s"
    (original,) = [
        text for (text,) in orders_connection.execute(find, [fault.function]) if fault.rule in text
    ]
    orders_connection.execute(original.replace(fault.rule, fault.replacement, 1).encode())
    try:
        search = PivotSearch(orders_connection, fault.model)
        search.run(until=fault.guarantee)
    finally:
        orders_connection.execute(original.encode())
    assert fault.guarantee in search.violations, search.violations
