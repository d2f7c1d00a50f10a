"""The order saga of 0.2.0 and 0.3.0, kept for programs that import it. `workflow.py` has the current one."""

from datetime import timedelta

from temporalio import workflow
from temporalio.common import RetryPolicy

from rescind import Saga, undoable

with workflow.unsafe.imports_passed_through():
    from demo.orders._old_shop import (
        call_back,
        charge,
        find_parcel,
        find_payment,
        refund,
        release,
        reserve,
        ship,
    )

# If an activity's outcome is unknown, `lookup` finds its result. `release` is safe to call either way.
# Each compensation deletes only what still exists, so it can be retried.
undoable(reserve, undo=release, undo_if_unsure=True, idempotent=True, undoes_remainder=True)
undoable(
    charge,
    undo=refund,
    undo_args=lambda _, payment: [payment],
    lookup=find_payment,
    idempotent=True,
    undoes_remainder=True,
)
undoable(
    ship,
    undo=call_back,
    undo_args=lambda _, parcel: [parcel],
    lookup=find_parcel,
    idempotent=True,
    undoes_remainder=True,
)

SOON = timedelta(seconds=10)
TRIES = RetryPolicy(maximum_attempts=3)
OPTIONS = workflow.ActivityConfig(start_to_close_timeout=SOON, retry_policy=TRIES)


@workflow.defn(name="WithRescind")
class PlaceOrder:
    """Reserves, charges and ships, or rolls back."""

    @workflow.run
    async def run(self, customer: str) -> str:
        """Place the order and return the parcel ID."""
        async with Saga() as saga:  # leaving without a commit undoes every step
            await workflow.execute_activity(reserve, customer, **OPTIONS)
            await workflow.execute_activity(charge, customer, **OPTIONS)
            parcel = await workflow.execute_activity(ship, customer, **OPTIONS)
            await saga.commit()
        return parcel
