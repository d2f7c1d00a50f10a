"""The saga on plain Temporal, written carefully. It cannot handle termination, which runs no workflow code."""

import asyncio
from collections.abc import Callable
from datetime import timedelta
from typing import TypeVar

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import FailureError

with workflow.unsafe.imports_passed_through():
    from demo.orders.shop import call_back, charge, find_record, refund, release, reserve, ship

ResultT = TypeVar("ResultT")
TIMEOUT = timedelta(seconds=10)


@activity.defn
def refund_if_charged(_customer: str) -> None:
    """Look up the payment, whose ID the workflow may never have received, and refund it."""
    if payment := find_record("payment", f"{activity.info().workflow_run_id}-charge"):
        refund(payment)


@activity.defn
def recall_if_shipped(_customer: str) -> None:
    """Look up the parcel and recall it."""
    if parcel := find_record("parcel", f"{activity.info().workflow_run_id}-ship"):
        call_back(parcel)


@workflow.defn(name="ByHand")
class PlaceOrder:
    """Reserves, charges and ships, or rolls back."""

    @workflow.run
    async def run(self, customer: str) -> str:
        """Place the order and return the parcel ID."""
        # Register each compensation first: a step can take effect and still fail.
        compensations: list[Callable[[str], None]] = []
        try:
            compensations.append(release)
            await _run_step(reserve, customer)
            compensations.append(refund_if_charged)
            await _run_step(charge, customer)
            compensations.append(recall_if_shipped)
            return await _run_step(ship, customer)
        except (FailureError, asyncio.CancelledError):
            for compensation in reversed(compensations):
                await workflow.execute_activity(compensation, customer, start_to_close_timeout=TIMEOUT)
            raise


async def _run_step(step: Callable[[str], ResultT], customer: str) -> ResultT:
    result = await workflow.execute_activity(
        step,
        customer,
        activity_id=step.__name__,  # so that a compensation can derive the step's idempotency key
        start_to_close_timeout=TIMEOUT,
        retry_policy=RetryPolicy(maximum_attempts=3),
        # Otherwise a cancelled activity could take effect after its compensation.
        cancellation_type=workflow.ActivityCancellationType.WAIT_CANCELLATION_COMPLETED,
    )
    # An activity that completes despite the cancellation request swallows it.
    if workflow.cancellation_reason() is not None:
        raise asyncio.CancelledError
    return result
