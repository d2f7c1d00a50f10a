from contextlib import suppress
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import Saga, undoable

with workflow.unsafe.imports_passed_through():
    from payments import cancel_payment, create, find_paid, ship

OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))


@activity.defn
async def create_payment(order: str) -> str:
    return (await create(order, "/webhooks/signal"))["id"]


async def find_created(order: str) -> str | None:
    found = await find_paid(order)
    return found.result if found else None


undoable(create_payment, undo=cancel_payment, lookup=find_created, lookup_by_key=True, idempotent=True)


@workflow.defn
class PayBySignal:
    def __init__(self) -> None:
        self.statuses: dict[str, str] = {}  # by payment, because a webhook can come early or twice
        self.is_withdrawn = False

    @workflow.signal
    def payment_ended(self, payment: str, status: str) -> None:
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
            await saga.commit()
        return shipment
