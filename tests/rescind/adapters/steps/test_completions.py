"""An operator completes a step's activity in Temporal. `worker/rules/completions.txt` has the rules."""

import pytest
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind import undoable
from rescind.console._timeline import build_timeline
from tests.rescind.adapters.steps.app import SECOND, call, get_outcome, in_saga, retries
from tests.rescind.sagas import Sagas, until


@pytest.fixture
def notices(monkeypatch):
    kinds = []

    async def keep_notice(_runtime, _step, text):
        kinds.append(text.key.partition("/")[0])

    monkeypatch.setattr("rescind._core.worker._step_notices._send", keep_notice)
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
    undoable(Courier.ship, undo=Courier.recall, undo_args=lambda _, parcel: [parcel], refused=["Down"])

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
