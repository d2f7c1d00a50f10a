"""No order of the calls around and past a pivot breaks a guarantee, and the enumeration finds planted faults.

`pytest -s` prints the numbers of states.
"""

from typing import NamedTuple

import psycopg
import pytest

from tests.rescind.ledger.orders import pivot_models as models
from tests.rescind.ledger.orders.pivot_search import Model, PivotSearch

pytestmark = [pytest.mark.ci, pytest.mark.timeout(600)]

AROUND, PAST = models.AROUND_THE_PIVOT, models.PAST_THE_PIVOT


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
}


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
    search = PivotSearch(orders_connection, model)
    search.run()
    print(f"{len(search.orders)} states and {search.call_count} calls")  # noqa: T201  (the size of the search)
    assert not search.violations, "\n".join(f"{name}: {order}" for name, order in search.violations.items())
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


@pytest.mark.parametrize("fault", FAULTS.values(), ids=FAULTS)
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
