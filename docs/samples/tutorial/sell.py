"""Starts a sale, as in `python sell.py 51 opera`, and prints its ticket or why it failed.

With `REJECT_DUPLICATE`, a repeated order fails with `WorkflowAlreadyStartedError`. The workflow has no retry policy,
because a second run could charge the card again.
"""

import asyncio
import sys

from temporalio.client import WorkflowFailureError
from temporalio.common import WorkflowIDReusePolicy

from rescind import get_saga_report
from rescind.cli import connect


async def main(order: str, event: str) -> None:
    client = await connect()
    handle = await client.start_workflow(
        "SellTicket",
        args=[order, event],
        id=f"sale-{order}",
        task_queue="tickets",
        id_reuse_policy=WorkflowIDReusePolicy.REJECT_DUPLICATE,
    )
    try:
        print("ticket", await handle.result())
    except WorkflowFailureError:
        report = await get_saga_report(handle)
        assert report  # None only if the workflow opened no saga
        print(f"{report.outcome}: {report.error}")


asyncio.run(main(*sys.argv[1:]))
