import asyncio
import sys

from temporalio.client import WorkflowFailureError

from rescind import get_saga_report
from rescind.cli import connect


async def main(workflow_id: str, *arguments: str) -> int:
    client = await connect()
    handle = await client.start_workflow("Assistant", args=arguments, id=workflow_id, task_queue="assistant")
    try:
        print(await handle.result())
    except WorkflowFailureError:
        report = await get_saga_report(handle)
        print(f"{report.outcome}: {report.error}")
        return 1
    return 0


sys.exit(asyncio.run(main(*sys.argv[1:])))
