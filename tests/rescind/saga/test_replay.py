"""Recorded histories still replay, and a workflow that was changed without a patch does not."""

import base64
import json
from typing import Any

import pytest
from temporalio import workflow
from temporalio.client import WorkflowHistory
from temporalio.worker import Replayer
from temporalio.workflow import NondeterminismError

from rescind import RescindPlugin, Saga
from rescind.agents import RunAgent
from rescind.plans import ExecutePlan
from rescind.reconciliation._workflow import Reconcile
from rescind.recovery._undo_workflow import UndoSaga
from tests.compat.histories import NAMES, OTHERS, recorded
from tests.rescind.approvals.gated_workflows import AskPeople
from tests.rescind.child_workflows import MakeFamily
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import TOOLS

with workflow.unsafe.imports_passed_through():
    from tests.rescind import toy_world as toy

OTHER_WORKFLOWS = (
    Reconcile,
    UndoSaga,
    ExecutePlan,
    ExecutePlan,
    AskPeople,
    MakeFamily,
    AskPeople,
    Reconcile,
    RunAgent,
)
_LOOKS = {"standing", "given", "pace", "take_back"}
"""Each is a field of one of the answers that say whether the namespace has the search attribute."""

NOWHERE = "postgresql://nobody@127.0.0.1:1/ledger"
"""Replaying needs no ledger and no server."""


@workflow.defn(name="MakeThings")
class MakeThingsInAnotherOrder:
    """The toy workflow with a change that a recorded history does not fit: the last thing first."""

    @workflow.run
    async def run(self, plan: Plan) -> list[str]:
        """Make them from the last to the first, under names of their own."""
        async with Saga() as saga:
            for name in reversed(plan.things):
                request = toy.MakeThing(world=plan.world, name=name)
                await saga.step(toy.MAKE_THING, request, name=f"make_{name}")
            await saga.commit()
        return plan.things


@workflow.defn(name="MakeThings")
class MakeThingsWithoutASaga:
    """The toy workflow without its saga: nothing is scheduled."""

    @workflow.run
    async def run(self, plan: Plan) -> list[str]:
        """Do nothing."""
        return plan.things


def replayer(definition: Any) -> Replayer:
    """A replayer of one workflow, with the plugin."""
    return Replayer(workflows=[definition], plugins=[RescindPlugin(TOOLS, ledger=NOWHERE)])


@pytest.mark.parametrize("name", NAMES)
async def test_a_recorded_history(name: str) -> None:
    """The code of today takes the same way through it."""
    await replayer(MakeThings).replay_workflow(recorded(name))


async def test_a_loss_before_which_nobody_was_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    """A run that went on without people's word is not asked for it afterwards."""
    lossy = toy.MAKE_THING.model_copy(update={"loses_if": ("padding", "")})
    assert lossy.loses(toy.MakeThing(world="", name=""))
    monkeypatch.setattr(toy, "TOOLS", [lossy])
    await replayer(MakeThings).replay_workflow(recorded("success"))


@pytest.mark.parametrize(
    ("name", "definition"),
    list(zip(OTHERS, OTHER_WORKFLOWS, strict=True)),
)
async def test_a_recorded_history_of_another_workflow(name: str, definition: type) -> None:
    """The SDK's own workflows, and a saga that waited for a person, take the same way, too."""
    await replayer(definition).replay_workflow(recorded(name))


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize("changed", [MakeThingsInAnotherOrder, MakeThingsWithoutASaga])
async def test_a_changed_workflow(name: str, changed: type) -> None:
    """It fails the replay of each history, so these histories would show such a change."""
    with pytest.raises(NondeterminismError):
        await replayer(changed).replay_workflow(recorded(name))


@pytest.mark.parametrize(
    ("name", "changed"),
    [("undone", MakeThings), ("approved", AskPeople), ("reconciled", Reconcile), ("taken_back", UndoSaga)],
)
async def test_a_run_that_an_older_worker_has_gone_on_with(name: str, changed: type) -> None:
    """In an upgrade a new worker told it that the list shows states, and the old one had nothing to set there."""
    history, told = json.loads(recorded(name).to_json()), 0
    for event in history["events"]:
        for payload in (
            event.get("activityTaskCompletedEventAttributes", {}).get("result", {}).get("payloads", ())
        ):
            answer = json.loads(base64.b64decode(payload.get("data", "")) or "null")
            if isinstance(answer, dict) and answer.keys() & _LOOKS:
                payload["data"] = base64.b64encode(json.dumps(answer | {"shown": True}).encode()).decode()
                told += 1
    assert told
    workflow_id = recorded(name).workflow_id
    await replayer(changed).replay_workflow(WorkflowHistory.from_json(workflow_id, history))


async def test_a_history_without_its_seal() -> None:
    """The seal is in the history: one from which its marker is cut does not replay."""
    history = json.loads(recorded("success").to_json())
    kept = [event for event in history["events"] if "markerRecordedEventAttributes" not in event]
    assert len(kept) == len(history["events"]) - 1
    for number, event in enumerate(kept, start=1):
        event["eventId"] = str(number)
    with pytest.raises(NondeterminismError):
        await replayer(MakeThings).replay_workflow(WorkflowHistory.from_json("success", {"events": kept}))


def test_what_the_histories_show() -> None:
    """Each ended, or waits, in the way its name says."""
    ends = {name: json.loads(recorded(name).to_json())["events"][-1]["eventType"] for name in NAMES}
    assert ends == {
        "success": "EVENT_TYPE_WORKFLOW_EXECUTION_COMPLETED",
        "undone": "EVENT_TYPE_WORKFLOW_EXECUTION_FAILED",
        "cancelled_in_mid_unwind": "EVENT_TYPE_WORKFLOW_EXECUTION_FAILED",
        "waiting": "EVENT_TYPE_WORKFLOW_TASK_COMPLETED",
        "in_doubt": "EVENT_TYPE_WORKFLOW_EXECUTION_FAILED",
        "quick": "EVENT_TYPE_WORKFLOW_EXECUTION_FAILED",
    }
    cancelled = json.loads(recorded("cancelled_in_mid_unwind").to_json())["events"]
    kinds = [event["eventType"].removeprefix("EVENT_TYPE_") for event in cancelled]
    scheduled = [index for index, kind in enumerate(kinds) if kind == "ACTIVITY_TASK_SCHEDULED"]
    assert scheduled[-3] < kinds.index("WORKFLOW_EXECUTION_CANCEL_REQUESTED") < scheduled[-2]
