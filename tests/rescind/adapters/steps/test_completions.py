"""An operator completes a step's activity in Temporal. `worker/rules/completions.txt` has the rules."""

import asyncio
import uuid
from contextlib import suppress

import pytest
from temporalio import activity
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import ResetWorkflowExecutionRequest
from temporalio.exceptions import ApplicationError

from rescind import Saga, StepFailed, undoable
from rescind._core.worker.lookup import _settle
from rescind._core.worker.runtime._attempt import get_activity_state
from rescind.console._timeline import build_timeline
from tests.rescind.adapters.steps.app import BODIES, SECOND, RunBody, call, get_outcome, in_saga, retries
from tests.rescind.sagas import Sagas, eventually, until


@pytest.fixture
def notices(monkeypatch):
    kinds = []

    async def keep_notice(_runtime, _step, text):
        kinds.append(text.key.partition("/")[0])

    monkeypatch.setattr("rescind._core.worker.coordination._step_notices._send", keep_notice)
    return kinds


class Courier:
    """Its API is down."""

    def __init__(self):
        self.recalled = []

    @activity.defn
    async def ship(self) -> str:
        raise ApplicationError("down", type="Down", next_retry_delay=600 * SECOND)

    @activity.defn
    async def recall(self, parcel: str) -> None:
        self.recalled.append(parcel)


async def complete_by_hand(app, result, *, fail):
    """Run a saga whose only step is completed after its first attempt. Return its handle, outcome and recalls."""
    courier = Courier()
    undoable(
        Courier.ship,
        undo=Courier.recall,
        undo_args=lambda _, parcel: [parcel],
        refused=["Down"],
        idempotent=True,
        undo_idempotent=True,
        creates=True,
    )

    async def is_retried():
        return any(each.attempt > 1 for each in (await handle.describe()).raw_description.pending_activities)

    async with app.serve(courier.ship, courier.recall):
        handle = await app.start(in_saga(lambda: call("ship", retry_policy=retries(0)), fail=fail))
        await until(is_retried)
        step = app.client.get_async_activity_handle(workflow_id=handle.id, run_id=None, activity_id="ship#1")
        await step.complete(result)
        return handle, await get_outcome(handle), courier.recalled


async def test_workflow_goes_on_with_the_result_and_no_view_credits_a_lookup(app, ledger, notices):
    handle, outcome, _ = await complete_by_hand(app, "parcel-9", fail=False)

    assert (outcome, notices) == ("parcel-9", ["used-completion"])
    view = await Sagas(app.client, ledger, app.queue).view(handle)
    assert [(effect.state, effect.found) for effect in view.effects] == [("applied", False)]
    assert "completed by hand in Temporal" in [entry.label for entry in build_timeline(view)]


async def test_later_rollback_gives_the_result_to_the_compensation(app, notices):
    _, outcome, recalled = await complete_by_hand(app, "parcel-9", fail=True)

    assert (outcome, recalled, notices) == ("Later", ["parcel-9"], ["used-completion"])


@pytest.mark.parametrize(
    "result", [17, None, {"state": "applied"}], ids=["number", "null", "like a StepResult"]
)
async def test_result_that_the_activity_could_not_return_rolls_back_with_an_alert(app, notices, result):
    handle, _, recalled = await complete_by_hand(app, result, fail=False)

    assert ((await handle.describe()).status.name, recalled, notices) == ("FAILED", [], ["unused-completion"])


class SlowCourier(Courier):
    """Its first call hangs until the test lets it succeed, if it `hangs`. Otherwise it is down until it `is_up`."""

    def __init__(self, *, hangs=False):
        super().__init__()
        self.hangs, self.is_up, self.is_called = hangs, asyncio.Event(), asyncio.Event()
        undoable(
            SlowCourier.ship,
            undo=Courier.recall,
            undo_args=lambda _, parcel: [parcel],
            refused=["Down"],
            idempotent=False,
            undoes_remainder=True,
            detect_conflicts=False,
        )

    @activity.defn
    async def ship(self) -> str:
        self.is_called.set()
        if self.hangs:
            await self.is_up.wait()
        return "parcel-1" if self.is_up.is_set() else await super().ship()


@pytest.fixture
def settling(monkeypatch):
    """Keeps the first run that settles a step from ever finishing that. Lists that run once it has begun."""
    runs, settle = [], _settle._fence_and_settle

    async def settle_only_in_other_runs(*args):
        run = get_activity_state().calling_run_id
        runs[:] = runs or [run]
        if run in runs:
            raise ApplicationError("the lookup is down", next_retry_delay=600 * SECOND)
        return await settle(*args)

    monkeypatch.setattr(_settle, "_fence_and_settle", settle_only_in_other_runs)
    return runs


def ship():
    return call("ship", retry_policy=retries(0))


async def wait_for_first_attempt(handle, courier):
    async def is_retried():
        return any(each.attempt > 1 for each in (await handle.describe()).raw_description.pending_activities)

    await courier.is_called.wait()
    if not courier.hangs:
        await until(is_retried)


async def complete(app, handle, result="parcel-9"):
    [pending] = (await handle.describe()).raw_description.pending_activities
    step = app.client.get_async_activity_handle(
        workflow_id=handle.id, run_id=None, activity_id=pending.activity_id
    )
    await step.complete(result)


async def let_attempt_succeed(app, ledger, handle, courier):
    async def is_applied():
        return await Sagas(app.client, ledger, app.queue).states(handle) == ["applied"]

    courier.is_up.set()
    await until(is_applied)


async def test_undo_uses_a_completion_that_the_terminated_workflow_never_saw(app, notices):
    courier = SlowCourier()
    async with app.serve(courier.ship, courier.recall):
        handle = await app.start(in_saga(ship))
        await wait_for_first_attempt(handle, courier)
    await complete(app, handle)
    await handle.terminate()
    async with app.serve(courier.ship, courier.recall, operations=True):
        await app.undo(handle)

    assert (courier.recalled, {*notices}) == (["parcel-9"], {"used-completion"})


@pytest.mark.parametrize(
    ("hangs", "result", "recalled", "alerts"),
    [
        pytest.param(False, "parcel-9", ["parcel-9"], {"used-completion"}, id="only by hand"),
        pytest.param(False, 17, [], {"unused-completion"}, id="invalid"),
        pytest.param(True, "parcel-9", ["parcel-1"], {"overtaken-completion"}, id="also by an attempt"),
        pytest.param(True, "parcel-1", ["parcel-1"], set(), id="the attempt's own parcel"),
    ],
)
async def test_undo_knows_of_a_completion_that_the_terminated_workflow_was_settling(
    app, ledger, notices, settling, hangs, result, recalled, alerts
):
    courier = SlowCourier(hangs=hangs)
    async with app.serve(courier.ship, courier.recall, operations=True):
        handle = await app.start(in_saga(ship))
        await wait_for_first_attempt(handle, courier)
        await complete(app, handle, result)
        await eventually(lambda: settling)
        await handle.terminate()
        if hangs:
            await let_attempt_succeed(app, ledger, handle, courier)
        await app.undo(handle)

    assert (courier.recalled, {*notices}) == (recalled, alerts)


@pytest.mark.parametrize("fail", [False, True], ids=["commit", "rollback"])
async def test_reset_run_alerts_if_it_repeats_the_work_of_a_discarded_completion(
    app, notices, settling, fail
):
    courier = SlowCourier()
    async with app.serve(courier.ship, courier.recall):
        handle = await app.start(in_saga(ship, fail=fail))
        await wait_for_first_attempt(handle, courier)
        await complete(app, handle)
        await eventually(lambda: settling)
        courier.is_up.set()
        events = (await handle.fetch_history()).events
        first_task = next(
            each for each in events if each.HasField("workflow_task_completed_event_attributes")
        )
        request = ResetWorkflowExecutionRequest(
            namespace=app.namespace,
            workflow_execution=WorkflowExecution(workflow_id=handle.id, run_id=handle.result_run_id),
            workflow_task_finish_event_id=first_task.event_id,
            request_id=str(uuid.uuid4()),
        )
        await app.client.workflow_service.reset_workflow_execution(request)
        outcome = await get_outcome(app.client.get_workflow_handle(handle.id))

    assert (outcome, {*notices}) == ("Later" if fail else "parcel-1", {"overtaken-completion"})


@pytest.mark.parametrize(
    ("hangs", "recalled", "alert"),
    [(False, "parcel-9", "used-completion"), (True, "parcel-1", "overtaken-completion")],
)
async def test_parent_knows_of_a_completion_in_its_terminated_child_saga(
    app, ledger, notices, settling, hangs, recalled, alert
):
    courier = SlowCourier(hangs=hangs)
    BODIES[app.queue] = in_saga(ship)

    async def go_on_without_child():
        async with Saga() as saga:
            with suppress(StepFailed):
                async with saga.savepoint():
                    await saga.child(RunBody.run, None, id=app.queue)
            await saga.commit()

    async with app.serve(courier.ship, courier.recall):
        handle, child = await app.start(go_on_without_child), app.client.get_workflow_handle(app.queue)
        await wait_for_first_attempt(child, courier)
        await complete(app, child)
        await eventually(lambda: settling)
        if hangs:
            await let_attempt_succeed(app, ledger, handle, courier)
        await child.terminate()
        await get_outcome(handle)

    assert (courier.recalled, {*notices}) == ([recalled], {alert})
