"""The poll for a child's lost close event ends with the child."""

import gc

import pytest
from temporalio import workflow

from rescind import Saga
from rescind._core._timings import TIMINGS
from rescind._core.saga import _child
from tests.rescind.adapters.steps.app import BODIES, SECOND, App, RunBody, in_saga, pause
from tests.rescind.sagas import until

pytestmark = pytest.mark.ci


async def test_child_closing_during_poll_leaves_no_unretrieved_exception(
    app: App, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def body() -> None:
        async with Saga() as saga:
            await saga.child(RunBody.run, None, id=app.queue)
            await workflow.sleep(0.01)
            await saga.commit()

    async def is_polling() -> bool:
        pending = (await handle.describe()).raw_description.pending_activities
        return any(item.activity_type.name == "rescind.has_closed" for item in pending)

    start = _child.start_internal_activity
    monkeypatch.setattr(_child, "start_internal_activity", lambda *args: start(*args, queue="unserved"))
    monkeypatch.setattr(TIMINGS, "initial_child_poll_interval", SECOND / 100)
    BODIES[app.queue] = in_saga(pause)
    gc.collect()  # other tests' tasks
    caplog.clear()
    async with app.serve():
        handle = await app.start(body)
        await until(is_polling)
        await app.client.get_workflow_handle(app.queue).signal(RunBody.resume)
        await handle.result()
    gc.collect()
    assert "never retrieved" not in caplog.text
