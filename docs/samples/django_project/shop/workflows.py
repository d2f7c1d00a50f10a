"""The saga of a sale."""

from datetime import timedelta

from temporalio import workflow

from rescind import Saga

with workflow.unsafe.imports_passed_through():  # Django must not load its models a second time
    from shop.steps import ORDER, TAKE


@workflow.defn
class Buy:
    """Records an order, and takes its item from the stock."""

    @workflow.run
    async def run(self, item: str) -> int:
        timeout = timedelta(seconds=60)
        async with Saga() as saga:
            order = await workflow.execute_activity(ORDER.do, item, start_to_close_timeout=timeout)
            await workflow.execute_activity(TAKE.do, item, start_to_close_timeout=timeout)
            await saga.commit(final=True)
        return order
