"""Runs of 0.1.0."""

from temporalio import workflow
from temporalio.client import Client

from rescind import Saga
from rescind.recovery import undo_id
from tests.compat.patches import scenarios
from tests.compat.patches.before.stage import Handle, Scenario, terminate_after, wait_for_end
from tests.compat.patches.scenarios import WRITE, ReachPatch, Write


@workflow.defn(sandboxed=False)
class RollBackNote:
    """Fails, because it does not commit."""

    @workflow.run
    async def run(self, _name: str) -> None:
        async with Saga() as saga:
            await saga.step(WRITE, Write())


async def _undo_with_waiver(client: Client, handle: Handle) -> Handle:
    """Send what a later release's `rescind undo` would."""
    await handle.result()
    saga = f"{handle.id}/{handle.first_execution_run_id}"
    params = {"saga": saga, "who": "anna", "why": "returned", "committed": True, "let_stand": ["first#1"]}
    undo = await client.start_workflow(
        "rescind.UndoSaga",
        params | {"task_queue": handle.id},
        id=undo_id(saga),
        task_queue="rescind-operations",
    )
    return await wait_for_end(client, undo)


TOOLS = scenarios.TOOLS
ACTIVITIES = []
SCENARIOS = {
    "rescind-asks-before-a-loss": Scenario(ReachPatch),
    "rescind-asks-in-turns": Scenario(ReachPatch),
    "rescind-lets-stand": Scenario(ReachPatch, _undo_with_waiver),
    "rescind-lists-state": Scenario(RollBackNote, is_mixed=True),
    "rescind-refuses-infinities": Scenario(ReachPatch),
    "rescind-refuses-names": Scenario(ReachPatch),
    "rescind-runs-so-many-at-a-time": Scenario(
        ReachPatch, terminate_after("TASK_SCHEDULED", 501), worker={"no_remote_activities": True}
    ),
    "rescind-short-ids": Scenario(ReachPatch),
    "rescind-undoes-before-a-commit": Scenario(ReachPatch),
    "rescind-undoes-before-a-step": Scenario(ReachPatch),
}
