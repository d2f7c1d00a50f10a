"""The saga on plain Temporal, written carefully. It cannot handle termination, which runs no workflow code."""

import asyncio
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import FailureError

with workflow.unsafe.imports_passed_through():
    from demo.orders.activities import charge, reserve, ship
    from demo.orders.shop import courier, payments, warehouse
    from rescind import idempotency_key

TIMEOUT = timedelta(seconds=20)
SERVICES = {"reserve": warehouse, "charge": payments, "ship": courier}


@activity.defn
def undo_if_applied(step: str) -> None:
    """Look up the step's record, whose ID the workflow may never have received, and cancel it."""
    service = SERVICES[step]
    if record := service.find(key=f"{activity.info().workflow_run_id}-{step}"):
        service.cancel(record, key=idempotency_key())


@workflow.defn(name="ByHand")
class PlaceOrder:
    """Reserves, charges and ships an order, or rolls back."""

    @workflow.run
    async def run(self, order: str, item: str) -> None:
        """Place the order."""
        stack: list[str] = []
        try:
            for step in (reserve, charge, ship):
                stack.append(step.__name__)  # before the call: a step can take effect and still fail
                await workflow.execute_activity(
                    step,
                    args=[order, item],
                    activity_id=step.__name__,  # so that the compensation can derive the step's idempotency key
                    start_to_close_timeout=TIMEOUT,
                    retry_policy=RetryPolicy(non_retryable_error_types=["Declined"]),
                    # Otherwise a cancelled activity could take effect after its compensation.
                    cancellation_type=workflow.ActivityCancellationType.WAIT_CANCELLATION_COMPLETED,
                )
                # An activity that completes despite the cancellation request swallows it.
                if workflow.cancellation_reason() is not None:
                    raise asyncio.CancelledError
        except FailureError, asyncio.CancelledError:
            for name in reversed(stack):
                await workflow.execute_activity(undo_if_applied, name, start_to_close_timeout=TIMEOUT)
            raise
