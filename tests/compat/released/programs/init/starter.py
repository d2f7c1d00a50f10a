"""Place an order and print the outcome: `python starter.py ORDER ITEM`."""

import sys

from rescind.cli import connect, require_worker, run
from temporalio.client import WorkflowFailureError

from activities import execute_sql
from workflow import FulfilOrder


async def main(order: str, item: str) -> int:
    """Run the workflow, print the shop's records and return the exit code."""
    client = await connect()
    await require_worker(client, "orders")
    code = 0
    try:
        parcel = await client.execute_workflow(
            FulfilOrder.run,
            args=[order, item],
            id=f"order-{order}",
            task_queue="orders",
        )
        print("shipped:", parcel)
    except WorkflowFailureError as error:
        print("failed:", error.cause.__cause__ or error.cause)
        code = 1
    print("records:", execute_sql("select key, value from records order by key"))
    return code


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit("Usage: python starter.py ORDER ITEM (for example: 17 chair)")
    # Unlike asyncio.run(), run() avoids a rare Temporal SDK crash at interpreter exit.
    run(main(*sys.argv[1:]))
