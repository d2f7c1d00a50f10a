"""Wait for a payment with Temporal's asynchronous completion: the shop's webhook route completes the activity.

This file needs `payments.py`. `undoable` does not support asynchronous completion, so the step is declared with
`undoable_remote`.

Rescind cannot stop an activity that waits for its webhook, so a rollback is delayed:

- If you cancel the workflow, the rollback waits for the webhook or the deadline, and alerts an operator after five
  minutes. To end the wait, fail the activity through its async handle.
- If you terminate the workflow, the rollback always waits for the deadline.
"""

from datetime import timedelta

from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import Create, Saga, undoable_remote

with workflow.unsafe.imports_passed_through():
    from payments import UNPAID, cancel_payment, create, find_paid, ship

OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))


@activity.defn
async def await_payment(order: str) -> str:
    payment = await create(order, "/webhooks/complete")
    if payment["status"] in UNPAID:
        raise ApplicationError("the payment was declined", non_retryable=True)
    if payment["status"] != "paid":
        activity.raise_complete_async()
    return payment["id"]


undoable_remote(
    await_payment,
    undo=cancel_payment,
    undo_args=lambda args, payment: [payment],
    writes=Create(lookup=find_paid),
    lookup_by_key=True,
    idempotent=True,
    undo_idempotent=True,
)


@workflow.defn
class PayByCompletion:
    @workflow.run
    async def run(self, order: str, seconds: int) -> str:
        async with Saga() as saga:
            deadline = timedelta(seconds=seconds)
            await workflow.execute_activity(await_payment, order, schedule_to_close_timeout=deadline)
            shipment = await workflow.execute_activity(ship, order, **OPTIONS)
            await saga.commit(final=True)
        return shipment
