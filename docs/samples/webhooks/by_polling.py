"""Wait for a payment by polling: the activity fails while the payment is pending, and Temporal retries it.

This file needs `payments.py` from the manual's page "Steps that finish later". Use it only for payments that are
confirmed within five minutes, after which Rescind reports the saga as stalled.
"""

from datetime import timedelta

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError, ApplicationErrorCategory

from rescind import Create, Saga, undoable

with workflow.unsafe.imports_passed_through():
    from payments import UNPAID, cancel_payment, create, find_paid, ship

OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))


@activity.defn
async def poll_payment(order: str) -> str:
    payment = await create(order, None)
    if payment["status"] in UNPAID:
        raise ApplicationError("the payment was declined", non_retryable=True)
    if payment["status"] != "paid":
        raise ApplicationError("the payment is pending", category=ApplicationErrorCategory.BENIGN)
    return payment["id"]


undoable(poll_payment, undo=cancel_payment, writes=Create(lookup=find_paid), idempotent=True)


@workflow.defn
class PayByPolling:
    @workflow.run
    async def run(self, order: str, seconds: int) -> str:
        async with Saga() as saga:
            await workflow.execute_activity(
                poll_payment,
                order,
                schedule_to_close_timeout=timedelta(seconds=seconds),
                retry_policy=RetryPolicy(initial_interval=timedelta(seconds=2), backoff_coefficient=1),
                **OPTIONS,
            )
            shipment = await workflow.execute_activity(ship, order, **OPTIONS)
            await saga.commit(final=True)
        return shipment
