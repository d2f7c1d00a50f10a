"""Wait for a payment with a signal, which the shop's webhook route sends.

The step succeeds as soon as the payment exists, so its lookup, `find_created`, also returns the ID of a pending or
declined payment. Do not use that lookup for a step that must wait until the payment is paid.

The handler `withdraw` only sets a flag, because calling `saga.rollback()` in a handler would not stop `run`.
"""

from contextlib import suppress
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import Create, Saga, idempotency_key, undoable

with workflow.unsafe.imports_passed_through():
    from payments import UNPAID, cancel_payment, create, send, ship

OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))


@activity.defn
async def create_payment(order: str) -> str:
    return (await create(order, "/webhooks/signal"))["id"]


async def find_created(order: str) -> str | None:
    payment = await send("GET", "/payments", params={"key": idempotency_key()})
    return payment["id"] if payment and payment["status"] not in ("voided", "refunded") else None


undoable(create_payment, undo=cancel_payment, writes=Create(lookup=find_created), idempotent=True)


@workflow.defn
class PayBySignal:
    def __init__(self) -> None:
        self.statuses: dict[str, str] = {}  # by payment, because a webhook can come early or twice
        self.is_withdrawn = False

    @workflow.signal
    def payment_ended(self, payment: str, status: str) -> None:
        if status == "paid" or status in UNPAID:
            self.statuses[payment] = status

    @workflow.signal
    def withdraw(self) -> None:
        self.is_withdrawn = True

    @workflow.run
    async def run(self, order: str, seconds: int) -> str:
        async with Saga() as saga:
            payment = await workflow.execute_activity(create_payment, order, **OPTIONS)
            with suppress(TimeoutError):
                await workflow.wait_condition(
                    lambda: payment in self.statuses or self.is_withdrawn, timeout=seconds
                )
            if self.is_withdrawn or self.statuses.get(payment) != "paid":
                raise ApplicationError("the order was not paid")
            shipment = await workflow.execute_activity(ship, order, **OPTIONS)
            await saga.commit(final=True)
        return shipment
