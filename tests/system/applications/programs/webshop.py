"""An httpx checkout that raises its client's errors. Listing them all is refused, so it needs a classifier."""

from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError

from rescind import Saga, idempotency_key, undoable
from rescind.evidence import http
from tests.system.applications.program import Program, Story, all_or_nothing, find, get_client

OPTIONS = {"start_to_close_timeout": timedelta(seconds=30)}
BY_HAND = OPTIONS | {"retry_policy": RetryPolicy(non_retryable_error_types=["HTTPStatusError"])}


async def send(order: str, collection: str, **fields: Any) -> str:
    headers = {"Idempotency-Key": idempotency_key()}
    response = await get_client().post(f"/{order}/{collection}", json=fields, headers=headers)
    return response.raise_for_status().json()["id"]


@activity.defn
async def pay_basket(order: str) -> str:
    return await send(order, "payments", amount=30)


@activity.defn
async def refund_basket(order: str, payment: str) -> None:
    await send(order, "refunds", reverses=payment)


@activity.defn
async def book_delivery(order: str, town: str) -> str:
    return await send(order, "deliveries", town=town)


@activity.defn
async def cancel_delivery(order: str, delivery: str) -> None:
    await send(order, "cancellations", reverses=delivery)


async def find_payment(order: str) -> str | None:
    return await find(order, "payments", key=idempotency_key(), status="active")


async def find_delivery(order: str) -> str | None:
    return await find(order, "deliveries", key=idempotency_key(), status="active")


def declare() -> None:
    options = {"idempotent": True, "lookup_by_key": True, "classify_error": http.proves}
    undoable(pay_basket, undo=refund_basket, lookup=find_payment, **options)
    undoable(book_delivery, undo=cancel_delivery, lookup=find_delivery, **options)


@workflow.defn
class OrderBasketByHand:
    """Refunds if the delivery fails."""

    @workflow.run
    async def run(self, order: str, town: str) -> None:
        payment = await workflow.execute_activity(pay_basket, order, **BY_HAND)
        try:
            await workflow.execute_activity(book_delivery, args=[order, town], **BY_HAND)
        except ActivityError:
            await workflow.execute_activity(refund_basket, args=[order, payment], **BY_HAND)
            raise


@workflow.defn
class OrderBasket:
    """Takes the payment and books the delivery, or does neither."""

    @workflow.run
    async def run(self, order: str, town: str) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(pay_basket, order, **OPTIONS)
            await workflow.execute_activity(book_delivery, args=[order, town], **OPTIONS)
            await saga.commit()


PROGRAM = Program(
    activities=[pay_basket, refund_basket, book_delivery, cancel_delivery],
    by_hand=OrderBasketByHand,
    with_rescind=OrderBasket,
    declarations={"first": declare, "manual": declare},
    stories={"delivered": Story(("Leeds",), completes=True), "too far": Story(("Lerwick",), completes=False)},
    declines=lambda entry: entry.get("town") == "Lerwick",
    is_right=all_or_nothing(payments="refunds", deliveries="cancellations"),
)
