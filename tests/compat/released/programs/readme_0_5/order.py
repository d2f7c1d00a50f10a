from contextlib import suppress
from datetime import timedelta

from rescind import RescindPlugin, Saga, get_saga_report, undoable
from rescind.cli import connect, run
from temporalio import activity, workflow
from temporalio.client import WorkflowFailureError
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker


@activity.defn
async def charge(order: str) -> str:
    print(f"charged order {order}")
    return "payment-1"


@activity.defn
async def refund(payment: str) -> None:  # receives the result of `charge`
    print(f"refunded {payment}")


undoable(charge, undo=refund, idempotent=False)


@workflow.defn
class Order:
    @workflow.run
    async def run(self, order: str, in_stock: bool) -> None:
        async with Saga() as saga:  # leaving without a commit undoes every step
            await workflow.execute_activity(charge, order, start_to_close_timeout=timedelta(seconds=20))
            if not in_stock:
                raise ApplicationError("out of stock")
            await saga.commit()


async def main() -> int:
    client = await connect(plugins=[RescindPlugin()])  # or Temporal's own Client.connect
    async with Worker(client, task_queue="shop", workflows=[Order], activities=[charge, refund]):
        handle = await client.start_workflow(Order.run, args=["17", False], id="order-17", task_queue="shop")
        with suppress(WorkflowFailureError):
            await handle.result()
        report = await get_saga_report(handle)
    print(f"{report.outcome}: {report.error}")
    return 0


if __name__ == "__main__":
    run(main())
