import asyncio
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.worker import Worker

from rescind import RescindPlugin, Risk, Saga, undoable
from rescind.cli import connect

with workflow.unsafe.imports_passed_through():
    from activities import charge, refund

OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))


@activity.defn
async def send_invoice(order: str, to: str) -> None:
    print(f"Sent invoice {order} to {to}.")


undoable(send_invoice, undo=None, risk=Risk.HIGH, idempotent=False)


@workflow.defn
class InvoiceOrder:
    @workflow.run
    async def run(self, order: str) -> None:
        async with Saga(approval_within=timedelta(hours=4)) as saga:
            await workflow.execute_activity(charge, args=[order, "chair"], **OPTIONS)
            await workflow.execute_activity(send_invoice, args=[order, "ada@example.com"], **OPTIONS)
            await saga.commit(final=True)


async def main() -> None:
    client = await connect(plugins=[RescindPlugin()])
    async with Worker(
        client,
        task_queue="invoices",
        workflows=[InvoiceOrder],
        activities=[charge, refund, send_invoice],
        activity_executor=ThreadPoolExecutor(100),
    ):
        await client.execute_workflow(InvoiceOrder.run, "30", id="invoice-30", task_queue="invoices")


if __name__ == "__main__":
    asyncio.run(main())
