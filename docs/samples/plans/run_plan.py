import asyncio
import sys
from pathlib import Path

from temporalio.client import WorkflowFailureError
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind.cli import connect
from rescind.parsing import read_document
from rescind.plans import ExecutePlan, ExecutePlanInput, check, preview
from toolbox import TOOLS


async def main() -> int:
    checked = check(read_document(Path("order.yaml")), TOOLS)
    if checked.problems:
        print(*checked.problems, sep="\n")
        return 2
    for step in preview(checked, TOOLS):
        print(f"{step.step}: {step.does}")
    for warning in checked.warnings:
        print(f"Note: {warning}")
    client = await connect(plugins=[RescindPlugin(TOOLS)])
    async with Worker(client, task_queue="plans", workflows=[ExecutePlan]):
        params = ExecutePlanInput(plan=checked.plan)
        try:
            await client.execute_workflow(ExecutePlan.run, params, id="plan-41", task_queue="plans")
        except WorkflowFailureError as error:
            print(error.cause)
    return 0


sys.exit(asyncio.run(main()))
