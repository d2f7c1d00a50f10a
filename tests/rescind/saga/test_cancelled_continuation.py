"""A cancellation arrives in the same workflow task as the message that makes the workflow continue as new."""

import asyncio
from contextlib import suppress

import pytest
from temporalio import workflow
from temporalio.client import WorkflowExecutionStatus, WorkflowFailureError

from rescind import Saga

with workflow.unsafe.imports_passed_through():
    from tests.rescind import toy_world as toy
    from tests.rescind.sagas import until

pytestmark = pytest.mark.ci


@workflow.defn
class HoldUntilSignal:
    """Makes a thing, continues as new on a signal, and commits in the last run."""

    @workflow.init
    def __init__(self, world: str, key: str | None, stages: list[str]) -> None:
        self.next_input = [world, key, stages[1:]]
        self.is_signalled = self.charges_fee = False

    @workflow.run
    async def run(self, world: str, key: str | None, stages: list[str]) -> None:
        try:
            await self._hold(world, key, stages)
        except asyncio.CancelledError:
            if self.charges_fee:
                async with Saga(key="fee") as saga:
                    await saga.step(toy.MAKE_THING, toy.MakeThing(world=world, name="fee"))
                    await saga.commit()
            raise

    async def _hold(self, world: str, key: str | None, stages: list[str]) -> None:
        if stages == ["wait before the block"]:
            await self._wait_and_continue()
        async with Saga(key=key) as saga:
            if not workflow.info().continued_run_id:
                await saga.step(toy.MAKE_THING, toy.MakeThing(world=world, name="a"))
            if stages == ["wait in the block"]:
                await self._wait_and_continue()
            if stages[1:]:
                self.continue_in_handler()
            await saga.commit(final=True)
        if stages == ["wait after the block"]:
            await self._wait_and_continue()

    async def _wait_and_continue(self) -> None:
        workflow.upsert_memo({"waiting": True})
        await workflow.wait_condition(lambda: self.is_signalled)
        workflow.continue_as_new(args=self.next_input)

    @workflow.signal
    def wake(self) -> None:
        self.is_signalled = True

    @workflow.signal
    def wake_with_fee(self) -> None:
        self.is_signalled = self.charges_fee = True

    @workflow.signal
    async def continue_once_cancelled(self) -> None:
        self.charges_fee = True  # keeps the run open
        await workflow.wait_condition(lambda: workflow.cancellation_reason() is not None)
        self.continue_in_handler()

    @workflow.signal
    def continue_in_handler(self) -> None:
        workflow.continue_as_new(args=self.next_input)


@pytest.fixture
def cancel_and_signal(client, new_worker, world):
    """Sends both while no worker runs, and returns the status of the last run."""

    async def run(key, stages, signal):
        async def is_waiting():
            return await (await handle.describe()).memo_value("waiting", False)

        async with new_worker(workflows=[HoldUntilSignal]) as worker:
            handle = await client.start_workflow(
                HoldUntilSignal.run,
                args=[world.name, key, stages],
                id=world.name,
                task_queue=worker.task_queue,
            )
            await until(is_waiting)
        await handle.cancel()
        await handle.signal(signal)
        async with new_worker(workflows=[HoldUntilSignal]):
            with suppress(WorkflowFailureError):
                await handle.result()
        return (await handle.describe()).status

    return run


@pytest.mark.parametrize(
    ("key", "stages", "signal"),
    [
        (None, ["wait in the block"], "wake"),
        pytest.param("order", ["wait in the block"], "wake", marks=pytest.mark.release),
        pytest.param(None, ["wait in the block"], "continue_in_handler", marks=pytest.mark.release),
        *(
            pytest.param(key, ["make", "wait before the block"], signal, marks=pytest.mark.release)
            for key in (None, "order")
            for signal in ("wake", "continue_in_handler")
        ),
    ],
)
async def test_open_saga_is_undone(cancel_and_signal, world, key, stages, signal):
    status = await cancel_and_signal(key, stages, signal)
    assert (world.log, status) == (["make a", "unmake a"], WorkflowExecutionStatus.CANCELED)


@pytest.mark.parametrize("key", [None, "order"])
async def test_run_method_can_clean_up_with_a_saga(cancel_and_signal, world, key):
    status = await cancel_and_signal(key, ["wait in the block"], "wake_with_fee")
    assert (world.log, status) == (["make a", "unmake a", "make fee"], WorkflowExecutionStatus.CANCELED)


@pytest.mark.parametrize("key", [None, "order"])
async def test_inherited_saga_is_not_passed_on_after_a_delivered_cancellation(cancel_and_signal, world, key):
    status = await cancel_and_signal(key, ["make", "wait before the block"], "continue_once_cancelled")
    assert ("a" in world.things, status) == (False, WorkflowExecutionStatus.CANCELED)


async def test_workflow_without_an_open_saga_continues_as_on_plain_temporal(cancel_and_signal, world):
    status = await cancel_and_signal(None, ["wait after the block"], "wake")
    assert (world.log, status) == (["make a"], WorkflowExecutionStatus.COMPLETED)
