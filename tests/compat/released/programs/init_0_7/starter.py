"""Place an order and print the outcome: `python starter.py ORDER ITEM`."""

import sys

from rescind import get_saga_report
from rescind.cli import connect, require_worker, run
from temporalio.client import WorkflowFailureError
from temporalio.common import WorkflowIDReusePolicy
from temporalio.exceptions import WorkflowAlreadyStartedError

from workflow import PlaceOrder


async def main(order: str, item: str) -> int:
    """Run the workflow and return the exit code."""
    client = await connect()
    await require_worker(client, "orders")
    try:
        handle = await client.start_workflow(
            PlaceOrder.run,
            args=[order, item],
            id=f"order-{order}",
            task_queue="orders",
            id_reuse_policy=WorkflowIDReusePolicy.REJECT_DUPLICATE,
        )
    except WorkflowAlreadyStartedError:
        print(f"Order {order} was already submitted. See `rescind show order-{order}`.")
        return 2
    try:
        await handle.result()
    except WorkflowFailureError as error:
        report = await get_saga_report(handle)
        if report is None:  # The workflow failed before its saga began.
            raise
        for step in report.steps:
            print(f"{step.step:<10} {step.state}")
        for call in report.beside:
            print(f"{call} is undeclared and was not undone")
        print(f"{report.outcome}: {report.error or error.cause}")
        return 1
    print(f"Order {order} is shipped.")
    return 0


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit("Usage: python starter.py ORDER ITEM (for example: 17 chair)")
    # Unlike asyncio.run(), run() avoids a rare Temporal SDK crash at interpreter exit.
    run(main(*sys.argv[1:]))
