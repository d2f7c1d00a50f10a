"""The order workflow: ordinary Temporal activity calls inside a saga."""

from datetime import timedelta

from rescind import Saga
from temporalio import workflow

with workflow.unsafe.imports_passed_through():
    from activities import charge, reserve, ship

TIMEOUT = timedelta(seconds=10)


@workflow.defn
class FulfilOrder:
    """Reserves, charges and ships an order, and rolls back if a step fails."""

    @workflow.run
    async def run(self, order: str, item: str) -> str:
        """Return the parcel ID."""
        # Leaving this block without a commit undoes the steps in reverse order.
        # The lock makes other sagas for this order wait until this one has ended.
        async with Saga(locks=[("orders", order)]) as saga:
            await workflow.execute_activity(
                reserve, args=[order, item], start_to_close_timeout=TIMEOUT
            )
            await workflow.execute_activity(
                charge, args=[order, 4200], start_to_close_timeout=TIMEOUT
            )
            parcel = await workflow.execute_activity(
                ship, args=[order, item], start_to_close_timeout=TIMEOUT
            )
            await saga.commit()
        return parcel
