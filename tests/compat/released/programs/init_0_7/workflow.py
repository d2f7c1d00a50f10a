"""The order workflow: ordinary Temporal activity calls inside a saga."""

from datetime import timedelta

from rescind import Saga
from temporalio import workflow

with workflow.unsafe.imports_passed_through():
    from activities import charge, reserve, ship

OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))


@workflow.defn
class PlaceOrder:
    """Reserves, charges and ships an order, or rolls back."""

    @workflow.run
    async def run(self, order: str, item: str) -> None:
        """Place the order. Sagas for the same order take turns on the lock."""
        # Each call is pushed on a stack. Leaving the block without a commit unwinds
        # the stack in reverse order, with retries, in a `finally`.
        async with Saga(locks=[("orders", order)]) as saga:
            await workflow.execute_activity(reserve, args=[order, item], **OPTIONS)
            await workflow.execute_activity(charge, args=[order, item], **OPTIONS)
            await workflow.execute_activity(ship, args=[order, item], **OPTIONS)
            await saga.commit(final=True)
