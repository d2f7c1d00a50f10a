"""A model's plan fails on the example's worker, which then notifies the operations team."""

from contextlib import suppress

from temporalio import activity
from temporalio.client import Client, WorkflowFailureError
from temporalio.worker import Worker

from command_line._agent_workflows import ExecutePlanWithNotices
from rescind import FailureNotice, RescindPlugin
from rescind.plans import ExecutePlan, ExecutePlanInput, Plan
from rescind.plans._payloads import PROPOSED_BY_MEMO
from tests.compat.patches.scenarios import TOOLS, WRITE
from tests.rescind.sagas import Handle

SCENARIOS = {"agent-failure-notices": ExecutePlanWithNotices}


@activity.defn
async def tell_operations_by_chat(_: FailureNotice) -> None:
    """Send nothing."""


@activity.defn
async def tell_operations_by_mail(_: FailureNotice) -> None:
    """Send nothing."""


async def run_scenario(address: str, dsn: str, patch: str) -> Handle:
    plugin = RescindPlugin(TOOLS, ledger=dsn, sweeping=None)
    client = await Client.connect(address, plugins=[plugin], identity="recorder")
    step = {"id": "note", "tool": WRITE.name, "arguments": {"text": "oversized"}}
    params = ExecutePlanInput(plan=Plan.model_validate({"goal": "Write a note", "steps": [step]}))
    notifiers = [tell_operations_by_chat, tell_operations_by_mail]
    async with Worker(client, task_queue=patch, workflows=[ExecutePlanWithNotices], activities=notifiers):
        handle = await client.start_workflow(
            ExecutePlan.run, params, id=patch, task_queue=patch, memo={PROPOSED_BY_MEMO: "scripted"}
        )
        with suppress(WorkflowFailureError):
            await handle.result()
    return handle
