"""A plain call to a compensation is a step's undo only if it matches that step. Others run as written."""

import asyncio
from collections import defaultdict
from contextlib import suppress
from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.client import WorkflowUpdateFailedError
from temporalio.exceptions import ActivityError, ApplicationError

from rescind import Grade, Outcome, Restoration, Saga, SagaReport, StepFailed, get_saga_report, undoable
from rescind._core.ledger._report import build_report_from_ledger
from rescind._core.temporal_reads._namespace import fetch_namespace_id
from rescind.ledger import Ledger
from tests.rescind.adapters.steps.accounts import (
    Accounts,
    charge,
    charge_remotely,
    get_account,
    refund,
    run_child,
)
from tests.rescind.adapters.steps.app import App, Body, RunBody, call, get_outcome, in_saga, pause
from tests.rescind.sagas import Sagas

INCOMPLETE = "UndoIncomplete"


def fail() -> None:
    raise ApplicationError("no courier", type="Later")


def charge_and_refund(*args: Any, charges: tuple[int, ...] = (700, 300), commit: bool = False) -> Body:
    async def body() -> str:
        for cents in charges:
            with suppress(ActivityError):
                await charge(cents)
        return await refund(*args)

    return in_saga(body, fail=not commit)


def refund_after_the_block(
    *args: Any, key: str | None = None, error: type[Exception] = ApplicationError
) -> Body:
    async def body() -> str | None:
        try:
            async with Saga(key=key):
                await charge(700)
                raise error("no courier")
        except error:
            return await refund(*args)

    return body


async def refund_in_tasks_after_a_keyed_block() -> None:
    async def refund_later() -> None:
        await refund(700)

    try:
        async with Saga(key="jan"):
            await charge(700)
            fail()
    except ApplicationError:
        await asyncio.gather(refund_later())


def refund_a_step_of(source: str, *args: Any, commit: bool = False) -> Body:
    async def body() -> None:
        async with Saga() as saga:
            if not workflow.info().continued_run_id:
                with suppress(StepFailed):
                    in_child = "child" in source
                    await (
                        run_child(saga, lambda: charge(700), fail="failed" in source)
                        if in_child
                        else charge(700)
                    )
                if "earlier" in source:
                    workflow.continue_as_new()
            await refund(*args)
            await (saga.commit() if commit else saga.rollback())

    return body


def refund_after_a_savepoint(*args: Any, error: type[Exception] = ApplicationError) -> Body:
    async def body() -> None:
        async with Saga() as saga:
            with suppress(error):
                async with saga.savepoint():
                    await charge(700)
                    raise error("no courier")
            await refund(*args)
            await saga.commit()

    return body


def refund_equal_steps_after_the_block(*args: Any, error: type[Exception] = ApplicationError) -> Body:
    async def body() -> None:
        with suppress(error):
            async with Saga():
                await charge(700)
                await charge(700)
                raise error("no courier")
        await refund(*args)
        await refund(*args)

    return body


async def refund_later_after_a_keyed_rollback() -> str:
    async with Saga(key="jan") as saga:
        await charge(700)
        await saga.rollback()
    return await refund(700)


def refund_after_an_undo(*, is_concurrent: bool) -> Body:
    async def body() -> list[str | None]:
        async with Saga() as saga:
            await charge(700)
            await saga.commit()
        undo = asyncio.create_task(saga.undo("charge#1"))
        if not is_concurrent:
            await undo
        return [await refund(700), await refund(700)]

    return body


async def refund_in_a_child_beside_an_equal_step() -> None:
    async def child() -> None:
        await charge(700)
        await refund(700)

    async with Saga() as saga:
        await charge(700)
        await run_child(saga, child)
        await saga.rollback()


async def check(app: App, cases: dict[str, tuple[Body, Any, list[int]]], **options: Any) -> None:
    accounts = Accounts()
    accounts.declare(**options)
    async with app.serve(*accounts.activities, cache=0):
        seen = await accounts.run_all(app, {name: case[0] for name, case in cases.items()})
    assert seen == {name: case[1:] for name, case in cases.items()}


async def test_exact_call_is_the_undo_of_its_step(app: App) -> None:
    cases = {
        "rollback": (charge_and_refund(700), "Later", [700, 300, -700, -300]),
        "commit": (charge_and_refund(700, commit=True), "rollback", [700, 300, -700]),
        "declined step": (charge_and_refund(0, charges=(700, 0)), "Later", [700, 0, -700]),
        "after the block": (refund_after_the_block(700), None, [700, -700]),
        "after a keyed block": (refund_after_the_block(700, key="jan", error=ValueError), None, [700, -700]),
        "later, keyed": (refund_later_after_a_keyed_rollback, "rollback", [700, -700, -700]),
        "after an undo": (refund_after_an_undo(is_concurrent=False), [None, "rollback"], [700, -700, -700]),
        "equal steps": (refund_equal_steps_after_the_block(700), None, [700, 700, -700, -700]),
        "earlier run": (refund_a_step_of("earlier run", 700, commit=True), None, [700, -700]),
    }
    await check(app, cases)


@pytest.mark.ci
async def test_exact_call_across_tasks_children_and_savepoints_is_the_undo(app: App) -> None:
    cases = {
        "during an undo": (refund_after_an_undo(is_concurrent=True), [None, "rollback"], [700, -700, -700]),
        "in a child": (refund_in_a_child_beside_an_equal_step, None, [700, 700, -700, -700]),
        "in a task after a keyed block": (refund_in_tasks_after_a_keyed_block, None, [700, -700]),
        "after a savepoint": (refund_after_a_savepoint(700), None, [700, -700]),
        "child": (refund_a_step_of("child", 700), None, [700, -700]),
        "failed child": (refund_a_step_of("failed child", 700), None, [700, -700]),
        "earlier child": (refund_a_step_of("earlier child", 700, commit=True), None, [700, -700]),
    }
    await check(app, cases)


@pytest.mark.ci
async def test_call_with_a_further_argument_is_never_a_second_undo(
    app: App, caplog: pytest.LogCaptureFixture
) -> None:
    """After a `ValueError`, the rollback is still running when the call is made."""

    async def in_a_strict_saga() -> None:
        async with Saga(undoable_only=True) as saga:
            await charge(700)
            await refund(700, "own")
            await saga.commit()

    once, twice, late = (None, [700, -700]), (None, [700, 700, -700, -700]), {"error": ValueError}
    cases = {
        "after the block": (refund_after_the_block(700, "own"), *once),
        "after a keyed block": (refund_after_the_block(700, "own", key="jan", **late), *once),
        "after a savepoint": (refund_after_a_savepoint(700, "own", **late), *once),
        "failed child": (refund_a_step_of("failed child", 700, "own"), *once),
        "equal steps": (refund_equal_steps_after_the_block(700, "own", **late), *twice),
        "equal steps, exact": (refund_equal_steps_after_the_block(700, **late), *twice),
        "undoable only": (in_a_strict_saga, *once),
        "still applied": (charge_and_refund(700, "own"), INCOMPLETE, [700, 300, -700, -300]),
    }
    await check(app, cases)
    assert any(item.levelname == "WARNING" and "undo_args" in item.getMessage() for item in caplog.records)


@pytest.mark.ci
async def test_call_concerns_only_the_step_whose_result_it_names(app: App) -> None:
    refunds, has_begun, was_refunded = list[tuple[str, int]](), asyncio.Event(), asyncio.Event()

    @activity.defn
    async def pay(order: str) -> str:
        if order == "slow":
            has_begun.set()
            await was_refunded.wait()
        return f"pay-{order}"

    @activity.defn
    async def repay(payment: str, cents: int = 700) -> None:
        refunds.append((payment, cents))
        was_refunded.set()

    @activity.defn
    async def wait_for_payment() -> None:
        await has_begun.wait()

    async def run(order: str, inside: list[Any], after: tuple[int, ...] = ()) -> tuple[Any, list[Any]]:
        async def steps() -> None:
            step = call(pay, order)
            await (call(wait_for_payment) if order == "slow" else step)
            await call(repay, *inside)
            await step

        async def body() -> None:
            try:
                await in_saga(steps, fail=True)()
            finally:
                for cents in after:
                    await call(repay, f"pay-{order}", cents)

        for state in (refunds, has_begun, was_refunded):
            state.clear()
        return await app.run(body), refunds

    undoable(
        pay,
        undo=repay,
        undo_args=lambda _, payment: [payment],
        idempotent=True,
        undo_idempotent=True,
        creates=True,
    )
    async with app.serve(pay, repay, wait_for_payment, cache=100):
        assert await run("a", ["pay-old"], (100, 600)) == ("Later", [("pay-old", 700), ("pay-a", 700)])
        assert await run("slow", ["pay-old"]) == ("Later", [("pay-old", 700), ("pay-slow", 700)])
        assert await run("slow", ["pay-slow", 100]) == (INCOMPLETE, [("pay-slow", 100)])


@pytest.mark.ci
async def test_undo_is_unverified_after_a_call_that_only_appears_to_name_another_effect(app: App) -> None:
    @activity.defn
    async def pay(order: str) -> str:
        return "9 EUR"

    @activity.defn
    async def repay(order: str, amount: str) -> Restoration:
        return Restoration.exact()

    async def run(order: str) -> list[Grade]:
        async def body() -> None:
            await call(pay, "a")
            await call(repay, order, "3 EUR")

        handle = await app.start(in_saga(body, fail=True))
        assert await get_outcome(handle) == "Later"
        return list((await get_saga_report(handle)).grades)

    undoable(
        pay,
        undo=repay,
        undo_args=lambda args, amount: [args.order, amount],
        idempotent=True,
        undo_idempotent=True,
        creates=True,
    )
    async with app.serve(pay, repay, cache=100):
        assert await asyncio.gather(run("a"), run("b")) == [[Grade.UNVERIFIED], [Grade.EXACT]]


@pytest.mark.ci
async def test_other_call_runs_as_written_and_the_undo_is_escalated(app: App) -> None:
    cases = {
        "amount": (charge_and_refund(100, charges=(700,)), INCOMPLETE, [700, -100]),
        "two steps": (charge_and_refund(700, charges=(700, 700)), INCOMPLETE, [700, 700, -700]),
        "after the block": (refund_after_the_block(100, "own"), "own", [700, -700, -100]),
    }
    await check(app, cases)


@pytest.mark.ci
async def test_other_call_across_children_runs_and_commits_runs_as_written(app: App) -> None:
    cases = {
        "child": (refund_a_step_of("child", 100), INCOMPLETE, [700, -100]),
        "earlier run": (refund_a_step_of("earlier run", 100), INCOMPLETE, [700, -100]),
        "commit": (charge_and_refund(100, "own", commit=True), "own", [700, 300, -100]),
    }
    await check(app, cases)


@pytest.mark.ci
async def test_compensation_that_undoes_the_remainder_runs_after_a_partial_call(app: App) -> None:
    cases = {"amount": (charge_and_refund(100, charges=(700,)), "Later", [700, -100, -600])}
    await check(app, cases, undo_args=lambda args, _: [args.account], undoes_remainder=True)


@pytest.mark.ci
async def test_call_for_other_declared_resources_leaves_a_step_alone(app: App) -> None:
    async def refund_another_account() -> None:
        await charge(700)
        await call("refund", f"other-{get_account()}", 700)

    cases = {
        "other": (in_saga(refund_another_account, fail=True), "Later", [700, -700]),
        "same": (charge_and_refund(100, charges=(700,)), INCOMPLETE, [700, -100]),
    }
    await check(app, cases, acts_on=["accounts/{account}"])


@pytest.mark.ci
async def test_handlers_call_after_a_rollback_is_skipped_or_leaves_the_step_unverified(
    app: App, ledger: Ledger
) -> None:
    async def refund_cents(cents: int) -> None:
        await refund(cents)

    async def body() -> None:
        workflow.set_update_handler("refund", refund_cents)
        async with Saga() as saga:
            await charge(700)
            await saga.rollback()
        await pause()

    accounts = Accounts()
    accounts.declare()
    async with app.serve(*accounts.activities, cache=100):
        handle = await app.start_paused(body)
        for cents, is_marked in ((700, False), (100, True)):
            await handle.execute_update("refund", cents)
            report = await handle.query("rescind_report", result_type=SagaReport)
            view = await ledger.show(f"{await fetch_namespace_id(app.client)}/{report.saga}")
            restoration = report.steps[0].restoration
            assert restoration == build_report_from_ledger(view).steps[0].restoration
            assert ("called the compensation refund again" in str(restoration.detail)) is is_marked
        await handle.signal(RunBody.resume)
        await get_outcome(handle)
    assert restoration.grade is Grade.UNVERIFIED
    assert (await get_saga_report(handle)).steps[0].restoration == restoration
    assert accounts.list_amounts(handle.id) == [700, -700, -100]


@pytest.mark.ci
async def test_call_is_not_skipped_if_it_may_be_meant_for_another_charge(app: App) -> None:
    async def bill(month: str) -> None:
        with suppress(ApplicationError):
            async with Saga(key=month) as saga:
                await charge(900)
                await (saga.commit() if month == "feb" else saga.rollback())

    async def another_saga() -> None:
        await bill("jan")
        await bill("feb")
        await refund(900)

    async def a_saga_of_an_earlier_run() -> None:
        if not workflow.info().continued_run_id:
            await bill("feb")
            workflow.continue_as_new()
        await bill("mar")
        await refund(900)

    async def an_untracked_charge(*further: str) -> None:
        async with Saga() as saga:
            await charge(900)
            await saga.rollback()
        await charge(900)
        await refund(900, *further)

    cases = {
        "saga": (another_saga, None, [900, -900, 900, -900]),
        "run": (a_saga_of_an_earlier_run, None, [900, 900, -900, -900]),
        "untracked": (an_untracked_charge, None, [900, -900, 900, -900]),
        "untracked, with a reason": (lambda: an_untracked_charge("own"), None, [900, -900, 900, -900]),
    }
    await check(app, cases)


@pytest.mark.ci
async def test_calls_in_a_handler_are_matched_listed_or_rejected(app: App) -> None:
    def open_cart(**options: Any) -> Body:
        async def act(action: str, cents: int) -> None:
            await {"charge": charge, "refund": refund}[action](cents)

        async def body() -> list[str]:
            workflow.set_update_handler("act", act)
            async with Saga(**options) as saga:
                await charge(700)
                await pause()
                return (await saga.rollback()).beside

        return body

    async def run(action: str, cents: int, **options: Any) -> tuple[Any, list[int]]:
        handle = await app.start_paused(open_cart(**options))
        with suppress(WorkflowUpdateFailedError):
            await handle.execute_update("act", args=[action, cents])
        await handle.signal(RunBody.resume)
        return await get_outcome(handle), accounts.list_amounts(handle.id)

    accounts = Accounts()
    accounts.declare()
    async with app.serve(*accounts.activities):
        assert await asyncio.gather(
            run("refund", 700),
            run("refund", 100),
            run("charge", 300),
            run("charge", 300, undoable_only=True),
            run("charge", 300, undoable_only=True, key="cart"),
        ) == [
            ([], [700, -700]),
            (INCOMPLETE, [700, -100]),
            (["charge"], [700, 300, -700]),
            ([], [700, -700]),
            ([], [700, -700]),
        ]


@pytest.mark.parametrize(("is_remote", "state"), [(False, "undone"), (True, "applied")])
async def test_exact_call_after_the_commit_undoes_a_step_unless_it_is_remote(
    app: App, ledger: Ledger, is_remote: bool, state: str
) -> None:
    """The call to a remote compensation lacks the step's key, and so may have done nothing."""

    async def body() -> None:
        await in_saga(lambda: charge_remotely(700))()
        await refund(700)

    accounts = Accounts()
    (accounts.declare_remote if is_remote else accounts.declare)()
    async with app.serve(*accounts.activities, cache=100):
        await (handle := await app.start(body)).result()
    assert accounts.list_amounts(handle.id) == [700, -700]
    assert await Sagas(app.client, ledger, app.queue).states(handle) == [state]


@pytest.mark.release
@pytest.mark.parametrize(("cents", "outcome"), [(700, Outcome.UNDONE), (100, Outcome.INCOMPLETE)])
async def test_call_after_the_commit_is_not_repeated_by_a_later_undo(
    app: App, cents: int, outcome: Outcome
) -> None:
    async def body() -> None:
        await in_saga(lambda: charge(700))()
        await refund(cents)

    accounts = Accounts()
    accounts.declare()
    async with app.serve(*accounts.activities, operations=True, cache=100):
        assert await get_outcome(handle := await app.start(body)) is None
        assert (await app.undo(handle)).outcome is outcome
    assert accounts.list_amounts(handle.id) == [700, -cents]


@pytest.mark.ci
async def test_compensation_declared_after_its_call_still_replays(app: App) -> None:
    async def body() -> None:
        async with Saga() as saga:
            await refund(100)
            await pause()
            await saga.commit()

    accounts = Accounts()
    async with app.serve(*accounts.activities):
        handle = await app.start_paused(body)
    accounts.declare()
    async with app.serve(*accounts.activities):
        await handle.signal(RunBody.resume)
        assert await get_outcome(handle) is None


@pytest.mark.ci
async def test_mutual_compensations_cancel_out_only_without_anything_between_them(app: App) -> None:
    entries: dict[str, list[str]] = defaultdict(list)

    @activity.defn
    async def withdraw(book: str, party: str) -> None:
        entries[book].append(f"-{party}")

    @activity.defn
    async def deposit(book: str, party: str) -> None:
        if party == "closed":
            raise ApplicationError("the account is closed", type="Declined", non_retryable=True)
        entries[book].append(f"+{party}")

    def transfer(*moves: str) -> Body:
        async def body() -> None:
            for move in moves:
                await call(deposit if move[0] == "+" else withdraw, get_account(), move[1:])

        return in_saga(body, fail=True)

    async def deposit_in_a_savepoint() -> None:
        async with Saga() as saga:
            await call(withdraw, get_account(), "a")
            with suppress(ApplicationError):
                async with saga.savepoint():
                    await call(deposit, get_account(), "a")
                    fail()
            await saga.commit()

    async def decline_the_deposit() -> None:
        async with Saga() as saga:
            await call(withdraw, get_account(), "closed")
            with suppress(ActivityError):
                await call(deposit, get_account(), "closed")
            await saga.commit()

    async def run(body: Body) -> str:
        await get_outcome(handle := await app.start(body))
        return " ".join(entries[handle.id])

    undoable(withdraw, undo=deposit, idempotent=True, undo_idempotent=True, creates=True)
    undoable(
        deposit, undo=withdraw, idempotent=True, rejected=["Declined"], undo_idempotent=True, creates=True
    )
    bodies = (transfer("-a", "+b", "-b", "+a"), transfer("-a", "+b", "+a"), deposit_in_a_savepoint)
    async with app.serve(withdraw, deposit):
        assert await asyncio.gather(*map(run, bodies)) == ["-a +b -b +a", "-a +b +a -a -b +a", "-a +a -a"]
        assert await app.run(decline_the_deposit) is None


@pytest.mark.release
async def test_mutual_compensation_that_is_retired_does_not_cancel_out_another_step(app: App) -> None:
    async def body() -> None:
        await charge(700)
        await asyncio.gather(refund(700), call(ship))

    @activity.defn
    async def ship() -> None:
        shipped.append(True)

    accounts, shipped = Accounts(), []
    accounts.declare()
    undoable(
        Accounts.refund,
        undo=Accounts.charge,
        undo_args=lambda args, _: [args.account, args.cents],
        retired=True,
    )
    undoable(ship, undo=lambda: shipped.clear(), idempotent=True, undo_idempotent=True, creates=True)  # noqa: PLW0108  (hides the signature)
    async with app.serve(*accounts.activities, ship):
        seen = await accounts.run_all(app, {"retired": in_saga(body, fail=True)})
    assert (seen, shipped) == ({"retired": (INCOMPLETE, [700, -700])}, [])


@pytest.mark.ci
async def test_removal_of_an_earlier_member_is_not_cancelled_out_by_adding_it(app: App) -> None:
    members = {"ada"}

    @activity.defn
    async def add(user: str) -> None:
        members.add(user)

    @activity.defn
    async def remove(user: str) -> None:
        members.discard(user)

    async def body() -> None:
        await call(add, "ada")
        await call(remove, "ada")

    undoable(
        add,
        undo=remove,
        lookup=lambda user: user in members or None,
        idempotent=True,
        lookup_by_key=False,
        creates=True,
    )
    undoable(remove, undo=add, idempotent=True, undo_idempotent=True, creates=True)
    async with app.serve(add, remove):
        assert (await app.run(in_saga(body, fail=True)), members) == ("Later", {"ada"})


@pytest.mark.ci
async def test_temporary_resource_with_a_lookup_is_not_created_again_by_the_rollback(app: App) -> None:
    machines, calls = set[int](), list[str]()

    @activity.defn
    async def create() -> int:
        calls.append("create")
        machines.add(len(calls))
        return len(calls)

    @activity.defn
    async def delete(machine: int) -> None:
        calls.append("delete")
        machines.discard(machine)

    async def body() -> None:
        await call(delete, await call(create))

    def find() -> int | None:
        return min(machines, default=None)

    undoable(
        create,
        undo=delete,
        undo_args=lambda _, machine: [machine],
        lookup=find,
        idempotent=False,
        lookup_by_key=False,
        creates=True,
    )
    undoable(
        delete, undo=create, undo_args=lambda *_: [], idempotent=True, undo_idempotent=True, creates=True
    )
    async with app.serve(create, delete):
        assert (await app.run(in_saga(body, fail=True)), calls) == ("Later", ["create", "delete"])


@pytest.mark.ci
async def test_only_tasks_of_a_failed_blocks_handler_count_as_its_cleanup(app: App) -> None:
    async def refund_later() -> None:
        await refund(700)

    async def fail_in_january() -> None:
        async with Saga(key="jan"):
            await charge(700)
            fail()

    async def in_a_later_block() -> None:
        with suppress(ApplicationError):
            await fail_in_january()
        async with Saga(key="feb") as saga:
            await asyncio.gather(refund_later())
            await saga.commit()

    async def after_a_block_in_the_handler() -> None:
        try:
            await fail_in_january()
        except ApplicationError:
            async with Saga(key="notify") as saga:
                await saga.commit()
            await asyncio.gather(refund_later())

    async def in_a_block_in_the_handler() -> None:
        try:
            await fail_in_january()
        except ApplicationError:
            async with Saga(key="cleanup") as saga:
                await asyncio.gather(refund_later())
                await saga.commit()

    cases = {
        "cleanup block": (in_a_block_in_the_handler, None, [700, -700]),
        "later block": (in_a_later_block, None, [700, -700, -700]),
        "handler": (after_a_block_in_the_handler, None, [700, -700]),
    }
    await check(app, cases)


async def test_exact_call_undoes_a_remote_step(app: App) -> None:
    async def body() -> None:
        async with Saga(undoable_only=True):
            await charge_remotely(700)
            raise ApplicationError("no courier", type=await refund(700))

    accounts = Accounts()
    accounts.declare_remote()
    async with app.serve(*accounts.activities, operations=True, cache=100):
        assert await accounts.run_all(app, {"remote": body}) == {"remote": ("rollback", [700, -700])}
