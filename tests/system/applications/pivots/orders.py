"""Orders whose payment settles later. A payment that has `failed` can still be `paid`, and only `declined` is final."""

from datetime import timedelta

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError

from rescind import Applied, Risk, Saga, idempotency_key, undoable
from tests.system.applications.program import Declined, find, get_client, post

OPTIONS = {"start_to_close_timeout": timedelta(seconds=15)}


@activity.defn
async def reserve_stock(order: str) -> str:
    return await post(order, "reservations", key=idempotency_key())


@activity.defn
async def release_stock(order: str, reservation: str) -> None:
    await post(order, "releases", key=idempotency_key(), reverses=reservation)


@activity.defn
async def create_payment(order: str) -> str:
    return await post(order, "payments", key=idempotency_key(), state="pending")


@activity.defn
async def cancel_payment(order: str, payment: str) -> None:
    await post(order, "refunds", key=idempotency_key(), reverses=payment)


async def find_created(order: str) -> str | None:
    return await find(order, "payments", key=idempotency_key(), status="active")


@activity.defn
async def poll_payment(order: str) -> str:
    await create_payment(order)
    if (found := await find_paid(order)) is None:
        raise ApplicationError("the payment was declined", non_retryable=True)
    if found.partial:
        raise ApplicationError("the payment is pending")
    return found.result


async def find_paid(order: str) -> Applied[str] | None:
    response = await get_client().get(
        f"/{order}/payments", params={"key": idempotency_key(), "status": "active"}
    )
    for payment in response.raise_for_status().json()["entries"]:
        if payment["state"] != "declined":
            return Applied(result=payment["id"], partial=payment["state"] != "paid")
    return None


@activity.defn
async def ship_parcel(order: str) -> str:
    return await post(order, "shipments", reference=idempotency_key())


async def find_parcel(order: str) -> str | None:
    return await find(order, "shipments", reference=idempotency_key())


@activity.defn
async def send_receipt(order: str) -> str:
    return await post(order, "receipts", key=idempotency_key())


undoable(reserve_stock, undo=release_stock, idempotent=True, creates=True)
undoable(create_payment, undo=cancel_payment, lookup=find_created, lookup_by_key=True, idempotent=True)
undoable(poll_payment, undo=cancel_payment, lookup=find_paid, lookup_by_key=True, idempotent=True)
undoable(
    ship_parcel,
    undo=None,
    risk=Risk.HIGH,
    lookup=find_parcel,
    idempotent=False,
    rejected=[Declined],
    lookup_by_key=True,
)
undoable(send_receipt, undo=None, risk=Risk.HIGH, idempotent=True)
ACTIVITIES = [
    reserve_stock,
    release_stock,
    create_payment,
    poll_payment,
    cancel_payment,
    ship_parcel,
    send_receipt,
]


@workflow.defn
class WebhookOrder:
    """Ships once a webhook has confirmed the payment. The shipment is the pivot."""

    def __init__(self) -> None:
        self.final_state: str | None = None
        self.is_cancelled = False

    @workflow.signal
    def payment_changed(self, state: str) -> None:
        if state in ("paid", "declined"):
            self.final_state = state

    @workflow.signal
    def cancel_order(self) -> None:
        self.is_cancelled = True

    @workflow.run
    async def run(self, order: str) -> None:
        async with Saga(key="order", pivot=ship_parcel, approved=[ship_parcel, send_receipt]) as saga:
            await workflow.execute_activity(reserve_stock, order, **OPTIONS)
            await workflow.execute_activity(create_payment, order, **OPTIONS)
            await workflow.wait_condition(lambda: bool(self.final_state) or self.is_cancelled)
            if self.is_cancelled or self.final_state != "paid":
                raise ApplicationError("the order was cancelled or not paid", type="NotOrdered")
            await workflow.execute_activity(ship_parcel, order, **OPTIONS)
            await workflow.execute_activity(send_receipt, order, **OPTIONS)
            await saga.commit()


@workflow.defn
class PolledOrder:
    """Has the payment as its pivot, and stops polling long before that settles."""

    @workflow.run
    async def run(self, order: str) -> None:
        async with Saga(pivot=poll_payment, approved=[ship_parcel, send_receipt]) as saga:
            await workflow.execute_activity(reserve_stock, order, **OPTIONS)
            await workflow.execute_activity(
                poll_payment, order, retry_policy=RetryPolicy(maximum_attempts=2), **OPTIONS
            )
            await workflow.execute_activity(ship_parcel, order, **OPTIONS)
            await workflow.execute_activity(send_receipt, order, **OPTIONS)
            await saga.commit()
