"""A long-lived workflow catches failures before and after the application's first `undoable` declaration."""

import pytest
from temporalio import workflow
from temporalio.exceptions import ActivityError

from rescind import Saga, SagaUndone
from tests.rescind.adapters.steps.app import App, RunBody, call, get_outcome, pause, retries
from tests.rescind.adapters.steps.bank import Bank


@pytest.mark.release
async def test_both_failures_replay(app: App) -> None:
    async def order(key: str) -> None:
        try:
            async with Saga(key=key):
                await call("unregistered", retry_policy=retries(1))
        except SagaUndone:
            await workflow.sleep(0.01)
        except ActivityError:
            await call("refund", None)

    async def body() -> str:
        await order("first")
        await pause()
        await order("second")
        return "completed"

    bank = Bank()
    async with app.serve(*bank.activities):
        handle = await app.start(body)
        await handle.execute_update(RunBody.wait_until_paused)
    bank.declare()
    async with app.serve(*bank.activities):
        await handle.signal(RunBody.resume)
        assert await get_outcome(handle) == "completed"
