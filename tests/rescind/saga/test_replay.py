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
from rescind._core.reconciliation._workflow import ReconcileWorkflow
from rescind._core.recovery._undo_workflow import UndoSagaWorkflow
from rescind.agents import RunAgent
from rescind.plans import ExecutePlan
from tests.compat.histories import BASIC_HISTORIES, OTHER_HISTORIES, load_history
from tests.rescind.approvals.gated_workflows import AskPeople
from tests.rescind.child_workflows import MakeFamily
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import TOOLS

with workflow.unsafe.imports_passed_through():
    from tests.rescind import toy_world as toy

OTHER_WORKFLOWS = (
    ReconcileWorkflow,
    UndoSagaWorkflow,
    ExecutePlan,
    ExecutePlan,
    AskPeople,
    MakeFamily,
    AskPeople,
    ReconcileWorkflow,
    RunAgent,
)
_RESULT_FIELDS = {"standing", "given", "pace", "take_back"}
"""Fields that identify the activity results that report whether the namespace has the search attribute."""

UNUSED_DSN = "postgresql://nobody@127.0.0.1:1/ledger"
"""Replaying needs no ledger and no server."""


@workflow.defn(name="MakeThings")
class MakeThingsInAnotherOrder:
    """An incompatible change to MakeThings: the steps are reversed and renamed."""

    @workflow.run
    async def run(self, plan: Plan) -> list[str]:
        async with Saga() as saga:
            for name in reversed(plan.things):
                request = toy.MakeThing(world=plan.world, name=name)
                await saga.step(toy.MAKE_THING, request, name=f"make_{name}")
            await saga.commit()
        return plan.things


def create_replayer(definition: Any) -> Replayer:
    return Replayer(workflows=[definition], plugins=[RescindPlugin(TOOLS, ledger=UNUSED_DSN)])


@pytest.mark.parametrize("name", BASIC_HISTORIES)
async def test_recorded_history_replays(name: str) -> None:
    await create_replayer(MakeThings).replay_workflow(load_history(name))


async def test_destructive_step_recorded_without_approval_replays(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replay does not request approval for a destructive step that originally ran without it."""
    lossy = toy.MAKE_THING.model_copy(update={"loses_if": ("padding", "")})
    assert lossy.loses(toy.MakeThing(world="", name=""))
    monkeypatch.setattr(toy, "TOOLS", [lossy])
    await create_replayer(MakeThings).replay_workflow(load_history("success"))


@pytest.mark.parametrize(
    ("name", "definition"),
    list(zip(OTHER_HISTORIES, OTHER_WORKFLOWS, strict=True)),
)
async def test_recorded_histories_of_other_workflows_replay(name: str, definition: type) -> None:
    await create_replayer(definition).replay_workflow(load_history(name))


@pytest.mark.parametrize("name", BASIC_HISTORIES)
async def test_changed_workflow_fails_replay(name: str) -> None:
    """Negative control: each history detects an incompatible change."""
    with pytest.raises(NondeterminismError):
        await create_replayer(MakeThingsInAnotherOrder).replay_workflow(load_history(name))


@pytest.mark.parametrize(
    ("name", "changed"),
    [
        ("undone", MakeThings),
        ("approved", AskPeople),
        ("reconciled", ReconcileWorkflow),
        ("taken_back", UndoSagaWorkflow),
    ],
)
async def test_run_continued_by_older_worker_replays(name: str, changed: type) -> None:
    """A new activity worker reported that RescindState exists, but an old workflow worker did not set it."""
    history, edited = json.loads(load_history(name).to_json()), 0
    for event in history["events"]:
        for payload in (
            event.get("activityTaskCompletedEventAttributes", {}).get("result", {}).get("payloads", ())
        ):
            result = json.loads(base64.b64decode(payload.get("data", "")) or "null")
            if isinstance(result, dict) and result.keys() & _RESULT_FIELDS:
                payload["data"] = base64.b64encode(json.dumps(result | {"shown": True}).encode()).decode()
                edited += 1
    assert edited
    workflow_id = load_history(name).workflow_id
    await create_replayer(changed).replay_workflow(WorkflowHistory.from_json(workflow_id, history))
