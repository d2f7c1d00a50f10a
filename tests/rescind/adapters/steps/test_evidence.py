"""The rules of evidence in whole sagas. `tests/rescind/worker/rules` has their cases, one attempt at a time."""

import asyncio
import threading
from collections import Counter
from typing import Any

import anyio
import pytest
from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import (
    Applied,
    Grade,
    Outcome,
    Retries,
    Saga,
    get_saga_report,
    undoable,
    undoable_remote,
)
from rescind._core.protocol._system_workflows import choose_operations_queue
from rescind._core.recovery._preview_workflow import PreviewUndoInput, PreviewUndoWorkflow
from rescind.ledger import Ledger
from tests.rescind.adapters.steps.app import (
    SECOND,
    App,
    RunBody,
    call,
    get_outcome,
    in_saga,
    retries,
    then_pause,
)
from tests.rescind.sagas import eventually


async def fail_after(app: App, body: Any) -> tuple[Any, Grade | None]:
    """Run a saga that fails after its body. Return the outcome and the grade of its first step's undo."""
    handle = await app.start(in_saga(body, fail=True))
    outcome = await get_outcome(handle)
    restoration = (await get_saga_report(handle)).steps[0].restoration
    return outcome, restoration and restoration.grade


class Group:
    """Adding a member twice has the effect of adding it once."""

    def __init__(self, *members: str) -> None:
        self.members = set(members)

    @activity.defn
    async def add(self, user: str) -> None:
        self.members.add(user)

    async def remove(self, user: str) -> None:
        self.members.discard(user)

    async def find(self, user: str) -> bool | None:
        return user in self.members or None

    def declare(self, **options: Any) -> None:
        undoable(Group.add, undo=self.remove, **{"lookup": self.find, "lookup_by_key": False} | options)


def add_ada() -> Any:
    return call("add", "ada")


def by_user(args: Any, _result: Any) -> str:
    return args.user


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"idempotent": True, "creates": True}, ("Later", Grade.NOTHING)),
        pytest.param(
            {"idempotent": False, "effect_id": by_user}, ("Later", Grade.NOTHING), marks=pytest.mark.ci
        ),
        ({"idempotent": False, "creates": True}, ("UndoIncomplete", None)),
    ],
)
async def test_membership_that_existed_before_the_call_is_not_removed(app: App, options, expected) -> None:
    group = Group("ada")
    group.declare(**options)
    async with app.serve(group.add):
        assert (await fail_after(app, add_ada), group.members) == (expected, {"ada"})


@pytest.mark.ci
async def test_declared_id_is_kept_for_a_saga_that_relies_on_it_and_can_be_created_again(app: App) -> None:
    group = Group()
    group.declare(idempotent=True, effect_id=by_user)
    async with app.serve(group.add):
        assert await fail_after(app, lambda: call("add", "bob")) == ("Later", Grade.EQUIVALENT)
        creator = await app.start_paused(in_saga(then_pause(lambda: call("add", "bob")), fail=True))
        await app.run(in_saga(lambda: call("add", "bob")))
        await creator.signal(RunBody.resume)
        assert (await get_outcome(creator), group.members) == ("UndoIncomplete", {"bob"})


@pytest.mark.release
async def test_member_that_an_operator_kept_survives_the_rollback_of_an_equal_call(
    app: App, ledger: Ledger
) -> None:
    group = Group()
    group.declare(
        lookup=None, idempotent=True, undo_idempotent=True, creates=True, effect_id=lambda *_: app.queue
    )
    async with app.serve(group.add):
        kept = await app.start_paused(in_saga(then_pause(add_ada)))
        (saga,) = await ledger.sagas_of(kept.id)
        await ledger.keep(saga.id, who="anna", note="she stays")
        await kept.terminate()
        assert (await app.run(in_saga(add_ada, fail=True)), group.members) == ("UndoIncomplete", {"ada"})


@pytest.mark.release
async def test_kept_member_does_not_hide_a_committed_one_from_a_later_undo(app: App, ledger: Ledger) -> None:
    members = set[str]()

    @activity.defn
    async def enrol(group: str, user: str) -> dict[str, str]:
        members.add(user)
        return {"id": f"member-{group}-{user}"}

    def expel(user: str) -> None:
        members.discard(user)

    undoable(
        enrol, undo=expel, idempotent=True, acts_on=["groups/{group}"], undo_idempotent=True, creates=True
    )
    async with app.serve(enrol):
        await app.run(in_saga(lambda: call(enrol, app.queue, "ada")))
        kept = await app.start_paused(in_saga(then_pause(lambda: call(enrol, app.queue, "bob"))))
        await ledger.keep((await ledger.sagas_of(kept.id))[0].id, who="anna", note="he stays")
        await kept.terminate()
        outcome = await app.run(in_saga(lambda: call(enrol, app.queue, "ada"), fail=True))
    assert (outcome, members) == ("UndoIncomplete", {"ada", "bob"})


@pytest.mark.ci
async def test_saga_cannot_commit_a_member_whose_removal_is_pending(app: App) -> None:
    group, is_pending, lookups = Group(), asyncio.Event(), asyncio.Queue()

    async def find(user: str) -> bool | None:
        lookups.put_nowait(user)
        return await group.find(user)

    options = {"lookup": find, "lookup_by_key": False, "idempotent": True, "effect_id": lambda *_: app.queue}
    undoable(Group.add, undo=lambda: is_pending.set(), **options)  # noqa: PLW0108  (hides the method's signature)
    async with app.serve(group.add):
        first = await app.start(in_saga(add_ada, fail=True))
        await is_pending.wait()
        second = await app.start_paused(in_saga(then_pause(add_ada)))
        for _ in range(lookups.qsize() + 2):  # the first saga has verified again since
            await lookups.get()
        await second.signal(RunBody.resume)
        outcome = await get_outcome(second)
        group.members.clear()
        assert (outcome is None, await get_outcome(first)) == (False, "Later")


class Payments:
    """Keeps one payment for each order and repeats its first response. A refund shows after `lag` lookups."""

    def __init__(self, lag: int = 0) -> None:
        self.paid, self.refunds, self.lag, self.account, self.calls = set(), [], lag, "live", 0

    @activity.defn
    async def charge(self, order: str) -> str:
        self.calls += 1
        self.paid.add(order)
        return f"pay-{order}"

    @activity.defn
    async def refund(self, order: str) -> None:
        if self.account == "live":
            self.refunds.append(order)

    @activity.defn
    async def find(self, order: str) -> str | None:
        if order in self.refunds:
            self.lag -= 1
        is_visible = (
            self.account == "live" and order in self.paid and (order not in self.refunds or self.lag >= 0)
        )
        return f"pay-{order}" if is_visible else None

    def declare(self, **options: Any) -> None:
        stated = {"lookup": self.find, "lookup_by_key": False, "creates": True, "idempotent": True}
        undoable(Payments.charge, undo=self.refund, **stated | options)

    def serve(self, app: App) -> Any:
        return app.serve(self.charge, self.refund, self.find)


def charge(order: str) -> Any:
    return lambda: call("charge", order)


async def test_pending_refund_is_verified_again_and_not_repeated(app: App) -> None:
    payments = Payments(lag=3)
    payments.declare(undo_retries=Retries(maximum_attempts=1))
    async with payments.serve(app):
        assert await fail_after(app, charge(app.queue)) == ("Later", Grade.EQUIVALENT)
    assert payments.refunds == [app.queue]


@pytest.mark.release
async def test_lookup_that_returns_a_boolean_does_not_prevent_the_undo(app: App) -> None:
    payments = Payments()
    payments.declare(lookup=lambda order: order in payments.paid and order not in payments.refunds)
    async with payments.serve(app):
        assert (await fail_after(app, charge("bool")), payments.refunds) == (
            ("Later", Grade.UNVERIFIED),
            ["bool"],
        )


@pytest.mark.ci
async def test_repeat_that_is_rejected_as_a_duplicate_commits_the_first_attempt(app: App) -> None:
    users = []

    @activity.defn
    async def create() -> str:
        if users:
            raise ApplicationError("already exists", non_retryable=True)
        users.append("ada")
        raise ConnectionError("the response was lost")

    undoable(
        create,
        undo=users.pop,
        undo_args=lambda *_: [],
        lookup=lambda: "".join(users) or None,
        idempotent=True,
        lookup_by_key=False,
        creates=True,
    )
    async with app.serve(create):
        assert (await app.run(in_saga(lambda: call(create))), users) == ("ada", ["ada"])


@pytest.mark.ci
async def test_background_task_of_a_client_does_not_hold_up_a_rejection(app: App) -> None:
    tasks, is_started, stop = [], threading.Event(), threading.Event()

    @activity.defn
    async def pay() -> None:
        tasks.append(asyncio.create_task(asyncio.to_thread(lambda: is_started.set() or stop.wait(120))))
        await eventually(is_started.is_set)
        raise ApplicationError("declined", type="Declined")

    undoable(
        pay, undo=lambda: None, rejected=["Declined"], idempotent=True, undo_idempotent=True, creates=True
    )
    async with app.serve(pay):
        assert (await app.run(in_saga(lambda: call(pay))), tasks[0].done()) == ("ActivityError", False)
        stop.set()
        await tasks[0]


@pytest.mark.ci
async def test_refund_that_never_shows_is_escalated_and_not_repeated_by_a_later_undo(app: App) -> None:
    payments = Payments(lag=1000)
    payments.declare(verify_within=SECOND / 2)
    async with app.serve(payments.charge, payments.refund, operations=True):
        handle = await app.start(in_saga(charge(app.queue), fail=True))
        assert await get_outcome(handle) == "UndoIncomplete"
        assert (await app.undo(handle)).outcome is Outcome.INCOMPLETE
    assert payments.refunds == [app.queue]


@pytest.mark.parametrize(
    "options",
    [
        {"effect_id": lambda _, payment: payment},
        pytest.param({}, marks=pytest.mark.ci),
        pytest.param(
            {
                "effect_id": lambda _, payment: payment,
                "lookup": None,
                "undo_idempotent": False,
                "creates": True,
            },
            marks=pytest.mark.ci,
        ),
    ],
)
async def test_payment_id_that_was_refunded_cannot_be_committed(app: App, options) -> None:
    payments = Payments()
    payments.declare(**options)
    async with payments.serve(app):
        order = app.queue[-8:]
        await fail_after(app, charge(order))
        assert await app.run(in_saga(charge(order))) == (
            "UndoIncomplete" if "lookup" in options else "ActivityError"
        )
    assert payments.refunds == [order]


@pytest.mark.release
async def test_remote_payment_id_that_was_refunded_cannot_be_committed(app: App) -> None:
    def charge_remotely() -> Any:
        return call("charge", app.queue, schedule_to_close_timeout=60 * SECOND)

    payments = Payments()
    undoable_remote(
        "charge",
        undo="refund",
        idempotent=True,
        effect_id=lambda _, payment: payment,
        undo_idempotent=False,
        creates=True,
    )
    async with app.serve(payments.charge, payments.refund, operations=True):
        await fail_after(app, charge_remotely)
        assert await app.run(in_saga(charge_remotely)) == "UndoIncomplete"
    assert payments.refunds == [app.queue]


@pytest.mark.parametrize("is_declared", [True, pytest.param(False, marks=pytest.mark.ci)])
async def test_undo_on_another_account_is_not_clean(app: App, is_declared: bool) -> None:
    payments = Payments()
    payments.declare(system=(lambda _: payments.account) if is_declared else None)
    async with payments.serve(app):
        handle = await app.start_paused(in_saga(then_pause(lambda: call("charge", app.queue)), fail=True))
        payments.account = "test"
        await handle.signal(RunBody.resume)
        outcome = await get_outcome(handle)
        restoration = (await get_saga_report(handle)).steps[0].restoration
    expected = ("UndoIncomplete", None) if is_declared else ("Later", Grade.UNVERIFIED)
    assert (outcome, restoration and restoration.grade) == expected


@pytest.mark.ci
async def test_call_whose_effect_id_raises_is_undone(app: App) -> None:
    payments = Payments()
    payments.declare(effect_id=lambda _, payment: payment.id)
    async with payments.serve(app):
        assert (await app.run(in_saga(charge("1"))), payments.refunds) == ("ActivityError", ["1"])


class Stock:
    """Reserves three articles one by one, and raises each of `errors` in turn after the second."""

    def __init__(self, *errors: Exception) -> None:
        self.held, self.errors = [], list(errors)

    @activity.defn
    async def reserve(self) -> list[str]:
        self.held = ["a", "b"]
        if self.errors:
            raise self.errors.pop(0)
        self.held.append("c")
        return self.held

    async def release(self) -> None:
        self.held = []

    async def find_any(self) -> Any:
        return self.held or None

    async def find_all(self) -> Any:
        return self.held if len(self.held) == 3 else None

    async def find_parts(self) -> Any:
        return Applied(result=self.held, partial=len(self.held) < 3) if self.held else None


CI = pytest.mark.ci
PERMANENT = ApplicationError("unknown article", non_retryable=True)


@pytest.mark.parametrize(
    ("errors", "lookup", "options", "held"),
    [
        ([ConnectionError()], "find_parts", {}, []),
        pytest.param([ConnectionError()] * 2, "find_any", {"idempotent": True}, ["a", "b", "c"], marks=CI),
        pytest.param([ConnectionError()] * 3, "find_parts", {"idempotent": True}, [], marks=CI),
        pytest.param(
            [ConnectionError()] * 3, "find_any", {"idempotent": True, "undo_if_unsure": True}, [], marks=CI
        ),
        pytest.param(
            [PERMANENT],
            "find_parts",
            {"idempotent": True, "lookup_by_key": False, "creates": True},
            [],
            marks=CI,
        ),
        pytest.param([PERMANENT], "find_all", {"undo_if_unsure": True}, [], marks=CI),
        pytest.param(
            [ConnectionError()] * 3, "find_all", {"idempotent": True, "undo_if_unsure": True}, [], marks=CI
        ),
    ],
)
async def test_half_of_a_call_is_completed_or_undone(app: App, errors, lookup, options, held) -> None:
    stock = Stock(*errors)
    undoable(
        Stock.reserve,
        undo=stock.release,
        lookup=getattr(stock, lookup),
        **{"lookup_by_key": True, "idempotent": False} | options,
    )
    async with app.serve(stock.reserve):
        assert (await app.run(in_saga(lambda: call("reserve"))), stock.held) == (
            held or "ActivityError",
            held,
        )


@pytest.mark.release
async def test_counter_that_returns_an_equal_id_field_is_undone(app: App) -> None:
    taken = []

    @activity.defn
    async def take(article: str) -> dict[str, int]:
        taken.append(article)
        return {"warehouse_id": 3}

    def put_back(article: str) -> None:
        taken.remove(article)

    undoable(take, undo=put_back, idempotent=False, undo_idempotent=False, creates=True)
    async with app.serve(take):
        await app.run(in_saga(lambda: call(take, app.queue)))
        assert (await app.run(in_saga(lambda: call(take, app.queue), fail=True)), taken) == (
            "Later",
            [app.queue],
        )


@pytest.mark.ci
async def test_setter_that_returns_the_same_old_value_as_an_earlier_saga_is_undone(app: App) -> None:
    tickets = {app.queue: "open"}

    @activity.defn
    async def set_status(ticket: str, status: str) -> str:
        previous, tickets[ticket] = tickets[ticket], status
        return previous

    undoable(
        set_status,
        undo=set_status,
        undo_args=lambda args, old: [args.ticket, old],
        acts_on=("tickets/{ticket}",),
        state=lambda ticket: tickets[ticket],
        idempotent=True,
    )
    async with app.serve(set_status):
        await app.run(in_saga(lambda: call(set_status, app.queue, "closed")))
        tickets[app.queue] = "open"
        assert await app.run(in_saga(lambda: call(set_status, app.queue, "closed"), fail=True)) == "Later"
    assert tickets[app.queue] == "open"


@pytest.mark.release
async def test_thread_that_outlives_its_failed_call_is_awaited_and_undone(app: App, monkeypatch) -> None:
    payments, may_pay, extensions, finish = [], threading.Event(), Counter(), Ledger.finish

    async def count_extension(ledger: Ledger, at: Any, *args: Any, **options: Any) -> Any:
        extensions[at.key] += 1
        return await finish(ledger, at, *args, **options)

    monkeypatch.setattr(Ledger, "finish", count_extension)

    @activity.defn
    async def pay() -> None:
        await asyncio.to_thread(lambda: may_pay.wait(120) and payments.append("paid"))

    @activity.defn
    async def pay_and_fail() -> None:
        await asyncio.gather(pay(), asyncio.to_thread(int, "not a number"))

    def run_once(function: Any) -> Any:
        return in_saga(
            lambda: call(function, start_to_close_timeout=15 * SECOND, retry_policy=retries(1)), fail=True
        )

    for function in (pay, pay_and_fail):
        undoable(
            function,
            undo=lambda: payments.clear(),  # noqa: PLW0108  (hides the signature)
            undo_if_unsure=True,
            idempotent=True,
            undo_idempotent=True,
            creates=True,
        )
    async with app.serve(pay, pay_and_fail):
        handles = [await app.start(run_once(function)) for function in (pay, pay_and_fail)]
        # By its third extension, an attempt is well past its first deadline.
        await eventually(lambda: sum(count >= 3 for count in extensions.values()) == 2, within=100)
        close_times = [(await handle.describe()).close_time for handle in handles]
        may_pay.set()
        await asyncio.gather(*map(get_outcome, handles))
    assert (close_times, payments) == ([None, None], [])


@pytest.mark.ci
async def test_membership_that_was_added_again_is_undone_as_its_preview_says(app: App) -> None:
    group = Group()
    group.declare(idempotent=True, effect_id=lambda args, _: args.user, max_provider_delay=0 * SECOND)

    async def join() -> None:
        async with Saga() as saga:
            await call(group.add, "ada")
            await saga.commit(final=True)

    async with app.serve(group.add, operations=True):
        first = await app.start(join)
        await first.result()
        group.members.clear()
        second = await app.start(join)
        await second.result()
        for handle, is_removed in ((first, False), (second, True)):
            params = PreviewUndoInput(
                saga=f"{handle.id}/{handle.first_execution_run_id}", task_queue=app.queue
            )
            preview = await app.client.execute_workflow(
                PreviewUndoWorkflow.run, params, id=params.saga, task_queue=choose_operations_queue(5)
            )
            assert preview.steps[0].conflict is not is_removed
            assert (await app.undo(handle)).is_fully_undone is is_removed
            assert ("ada" in group.members) is not is_removed


@pytest.mark.ci
async def test_savepoint_in_a_cancelled_anyio_scope_is_rolled_back(app: App) -> None:
    group = Group()
    group.declare(idempotent=True, creates=True)

    async def join_too_late() -> None:
        async with Saga() as saga:
            with anyio.CancelScope() as scope:
                async with saga.savepoint():
                    await call(group.add, "ada")
                    scope.cancel()
                    await workflow.wait_condition(lambda: False)
            await call(group.add, "bob")
            await saga.commit()

    async with app.serve(group.add, cache=10):
        assert (await app.run(join_too_late), group.members) == (None, {"bob"})
