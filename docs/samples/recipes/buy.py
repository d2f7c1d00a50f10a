import asyncio
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

from temporalio import workflow
from temporalio.client import WorkflowFailureError
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import RescindPlugin, Saga, get_saga_report
from rescind.cli import connect

with workflow.unsafe.imports_passed_through():
    from payments import charge, refund
    from stock import release, reserve

OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))


@workflow.defn
class Buy:
    @workflow.run
    async def run(self, order: str, item: str) -> str:
        async with Saga() as saga:
            left = await workflow.execute_activity(reserve, args=[order, item], **OPTIONS)
            await workflow.execute_activity(charge, args=[order, item], **OPTIONS)
            if item == "piano":
                raise ApplicationError("the courier does not ship a piano")
            await saga.commit(final=True)
        return f"sold, {left} left"


async def main() -> None:
    client = await connect(plugins=[RescindPlugin()])
    async with Worker(
        client,
        task_queue="buy",
        workflows=[Buy],
        activities=[reserve, release, charge, refund],
        activity_executor=ThreadPoolExecutor(100),  # runs the synchronous activities
    ):
        for order, item in (("17", "chair"), ("18", "piano")):
            handle = await client.start_workflow(
                Buy.run, args=[order, item], id=f"buy-{order}", task_queue="buy"
            )
            try:
                print(item, await handle.result())
            except WorkflowFailureError:
                report = await get_saga_report(handle)
                print(item, "failed, fully undone:", report.is_fully_undone)


if __name__ == "__main__":
    asyncio.run(main())
