"""`Saga.undo` undoes one step, once, wherever it is called."""

import asyncio
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import Outcome, Saga, SagaRefused, StepFailed, UndoIncomplete
from rescind._core.protocol._states import RecordState, SagaState
from rescind._core.protocol._system_workflows import reconciliation_id
from rescind._core.temporal_reads._namespace import fetch_namespace_id
from rescind._core.temporal_reads._workflow_status import SagaWorkflowState, describe_saga_owner
from rescind.ledger import Ledger
from tests.rescind.adapters.steps.accounts import (
    FROZEN,
    Accounts,
    charge,
    charge_remotely,
    get_account,
    run_child,
)
from tests.rescind.adapters.steps.app import App, get_outcome, pause
from tests.rescind.sagas import eventually
from tests.rescind.toy_world import MAKE_THING, MakeThing, World
from tests.support.cases import one_quick

pytestmark = pytest.mark.ci


async def charge_twice() -> None:
    await charge(700)
    await charge(300)


async def by_handle_then_rollback() -> None:
    async with Saga() as saga:
        await (first := charge(700))
        await charge(300)
        await saga.undo(first)
        await saga.undo(first)
        await saga.rollback()


async def by_name_then_commit() -> list[str]:
    async with Saga(undoable_only=True) as saga:
        await charge_twice()
        await saga.undo("charge#1")
        await saga.commit()
    return [step.state for step in saga.report().steps]


async def in_another_task_during_the_commit() -> None:
    async with Saga() as saga:
        await charge_twice()
        undo = asyncio.create_task(saga.undo("charge#2"))
        await workflow.sleep(0.001)
        await saga.commit()
    await undo


async def in_an_earlier_run() -> None:
    async with Saga() as saga:
        if not workflow.info().continued_run_id:
            await charge_twice()
            workflow.continue_as_new()
        await saga.undo("charge#1")
        await saga.undo("charge#1")
        await saga.commit()


async def in_a_child_and_then_the_child() -> None:
    async with Saga() as saga:
        await run_child(saga, charge_twice)
        await saga.undo("child#1/charge#1")
        await saga.undo("child#1")
        await saga.commit()


async def with_wrong_names() -> list[bool]:
    async def is_refused(step: Any) -> bool:
        with suppress(SagaRefused):
            await saga.undo(step)
            return False
        return True

    async with Saga() as saga:
        result = await charge(700)
        refused = [await is_refused(step) for step in ("charge", "charge#2", "", result, None)]
        await saga.commit()
    return refused


async def with_a_failing_compensation() -> None:
    async with Saga() as saga:
        await charge(700)
        await charge(FROZEN)
        with suppress(ApplicationError):
            await saga.undo("charge#2")
        await saga.commit()


async def after_the_rollback() -> None:
    async with Saga() as saga:
        await charge(700)
        await saga.rollback()
    await saga.undo("charge#1")


async def by_a_fresh_handle() -> list[str]:
    async with Saga() as saga:
        await saga.undo(charge(0))
        await saga.commit()
    return [step.state for step in saga.report().steps]


async def of_a_running_child() -> bool | None:
    async with Saga() as saga:
        child = asyncio.create_task(run_child(saga, pause))
        await charge(700)
        await saga.undo("child#1")
        try:
            return await child
        except StepFailed as error:
            await saga.commit()
            return error.absent


async def with_a_failing_compensation_after_the_commit() -> None:
    async with Saga() as saga:
        await charge(FROZEN)
        await saga.commit()
    await saga.undo("charge#1")


async def twice_after_the_commit() -> None:
    async with Saga() as saga:
        await charge_twice()
        await saga.commit()
    await asyncio.gather(saga.undo("charge#1"), saga.undo("charge#1"))


BASIC = {
    by_handle_then_rollback: (None, [700, 300, -700, -300]),
    in_an_earlier_run: (None, [700, 300, -700]),
    with_a_failing_compensation: ("UndoIncomplete", [700, FROZEN, -700]),
    twice_after_the_commit: (None, [700, 300, -700]),
    with_a_failing_compensation_after_the_commit: ("UndoIncomplete", [FROZEN]),
}
FURTHER = {
    by_name_then_commit: (["undone", "applied"], [700, 300, -700]),
    in_another_task_during_the_commit: (None, [700, 300, -300]),
    in_a_child_and_then_the_child: (None, [700, 300, -700, -300]),
    with_wrong_names: ([True] * 5, [700]),
    after_the_rollback: (None, [700, -700]),
    by_a_fresh_handle: (["absent"], []),
    of_a_running_child: (True, [700]),
}


@pytest.mark.parametrize("expected", [BASIC, FURTHER], ids=["basic", "further"])
async def test_undo_runs_once_or_fails_visibly(app: App, expected: dict[Any, Any]) -> None:
    accounts = Accounts()
    accounts.declare()
    async with app.serve(*accounts.activities):
        assert await accounts.run_all(app, {body: body for body in expected}) == expected


async def test_undo_in_a_handler_is_not_repeated_by_a_cancellation(app: App) -> None:
    async def body() -> None:
        async with Saga(undoable_only=True) as saga:
            items: list[Awaitable[Any]] = []

            async def remove_item(index: int) -> None:
                await saga.undo(items[index])

            workflow.set_update_handler("remove_item", remove_item)
            for _ in range(2):
                await (item := charge(300))
                items.append(item)
            await pause()

    accounts = Accounts()
    accounts.declare()
    async with app.serve(*accounts.activities):
        handle = await app.start_paused(body)
        await handle.execute_update("remove_item", 0)
        assert accounts.list_amounts(handle.id) == [300, 300, -300]
        await handle.cancel()
        assert await get_outcome(handle) == "CancelledError"
    assert accounts.list_amounts(handle.id) == [300, 300, -300, -300]


async def test_undo_after_the_commit(app: App) -> None:
    def undo_after(key: str | None, *, final: bool = False, step: str = "charge#1") -> Any:
        async def body() -> str:
            async with Saga(key=key) as saga:
                await (run_child(saga, charge_twice) if "child" in step else charge_twice())
                await saga.commit(final=final)
            await asyncio.gather(saga.undo(step), saga.undo(step))
            await saga.undo(step)
            return saga.report().outcome

        return body

    async def in_a_later_run() -> None:
        if not workflow.info().continued_run_id:
            async with Saga(key="jan") as saga:
                await charge_twice()
                await saga.commit()
            workflow.continue_as_new()
        await Saga(key="jan").undo("charge#2")

    async def overtaken_by_continue_as_new() -> None:
        if not workflow.info().continued_run_id:
            async with Saga() as saga:
                await charge_twice()
                await saga.commit()
            undo = asyncio.create_task(saga.undo("charge#1"))
            await workflow.wait_condition(lambda: not undo.done())
            workflow.continue_as_new()

    async def under_its_own_lock() -> list[bool]:
        async with Saga(key="jan", locks=[get_account()]) as january:
            await charge(700)
            await january.commit()
        async with Saga(key="feb", locks=[get_account()]) as february:
            results = await asyncio.gather(january.undo("charge#1"), return_exceptions=True)
            await february.commit()
        await january.undo("charge#1")
        return [isinstance(result, SagaRefused) for result in results]

    bodies = {
        "continued": overtaken_by_continue_as_new,
        "locked": under_its_own_lock,
        "final": undo_after(None, final=True),
        "keyed": undo_after("jan"),
        "child": undo_after("jan", step="child#1"),
        "later run": in_a_later_run,
    }
    accounts = Accounts()
    accounts.declare()
    async with app.serve(*accounts.activities):
        assert await accounts.run_all(app, bodies) == {
            **dict.fromkeys(("final", "keyed"), ("completed", [700, 300, -700])),
            "child": ("completed", [700, 300, -300, -700]),
            "later run": (None, [700, 300, -300]),
            "continued": (None, [700, 300, -700]),
            "locked": ([True], [700, -700]),
        }


@pytest.mark.release
async def test_termination_during_an_undo_after_the_commit_refunds_once(app: App, ledger: Ledger) -> None:
    accounts, may_return = Accounts(), asyncio.Event()

    @activity.defn(name="refund")
    async def refund_slowly(account: str, cents: Any = None, reason: str = "rollback") -> None:
        await accounts.refund(account, cents, reason)
        await may_return.wait()

    async def body() -> None:
        async with Saga(key="jan") as saga:
            await charge_twice()
            await saga.commit()
        await saga.undo("charge#1")

    accounts.declare()
    async with app.serve(accounts.charge, refund_slowly, operations=True, cache=100):
        handle = await app.start(body)
        await eventually(lambda: len(accounts.list_amounts(handle.id)) == 3)
        saga = f"{handle.id}/{handle.first_execution_run_id}~jan"
        [row] = await ledger.look_again([f"{await fetch_namespace_id(app.client)}/{saga}"])
        assert row.part == (f"{saga}/charge#1",)
        assert (await describe_saga_owner(app.client, saga, row)).state is SagaWorkflowState.RUNNING
        await handle.terminate()
        assert (await describe_saga_owner(app.client, saga, row)).state is SagaWorkflowState.CLOSED
        may_return.set()
        handle._first_execution_run_id += "~jan"
        assert (await app.undo(handle)).outcome is Outcome.UNDONE
    assert accounts.list_amounts(handle.id) == [700, 300, -700, -300]


@pytest.mark.parametrize("key", one_quick([None, "jan"]))
async def test_failed_undo_after_the_commit_leaves_only_its_step_to_an_operator(
    app: App, ledger: Ledger, key: str | None
) -> None:
    async def body() -> str | None:
        async with Saga(key=key) as saga:
            await charge(700)
            await charge(FROZEN)
            await saga.commit()
        with suppress(UndoIncomplete):
            await saga.undo("charge#2")
            return None
        return saga.report().saga

    accounts = Accounts()
    accounts.declare()
    async with app.serve(*accounts.activities, operations=True, cache=100):
        saga = await get_outcome(handle := await app.start(body))
        accounts.is_frozen = False
        reconciliation = app.client.get_workflow_handle(reconciliation_id(saga))
        await reconciliation.execute_update("retry", {"step": "charge#2", "who": "ada"})
        view = await ledger.show(f"{await fetch_namespace_id(app.client)}/{saga}")
    assert accounts.list_amounts(handle.id) == [700, FROZEN, -FROZEN]
    assert view.state is (SagaState.COMMITTED if key else SagaState.SEALED)
    assert [effect.state for effect in view.effects] == [RecordState.APPLIED, RecordState.UNDONE]


@pytest.mark.release
async def test_undo_of_a_remote_step(app: App) -> None:
    async def body() -> None:
        async with Saga() as saga:
            await (step := charge_remotely(700))
            await saga.undo(step)
            await saga.commit()

    accounts = Accounts()
    accounts.declare_remote()
    async with app.serve(*accounts.activities, operations=True, cache=100):
        assert await accounts.run_all(app, {"remote": body}) == {"remote": (None, [700, -700])}


@pytest.mark.parametrize("is_quick", [False, True])
async def test_undo_of_a_tool_before_and_after_the_commit(app: App, world: World, is_quick: bool) -> None:
    async def body() -> None:
        async with Saga() as saga:
            for name in "abc":
                await saga.step(MAKE_THING, MakeThing(world=world.name, name=name), name=name)
            await saga.undo("a#1")
            await saga.commit()
        await saga.undo("b#1")

    async with app.serve(tools=[MAKE_THING], quick_steps=is_quick, cache=100):
        assert await app.run(body) is None
    assert list(world.things) == ["c"]
