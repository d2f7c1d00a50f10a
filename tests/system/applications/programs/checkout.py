"""A checkout that sends idempotency keys, and wraps every error of its client in a non-retryable `ApplicationError`."""

from collections.abc import Generator
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from typing import Any

import httpx
from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError

from rescind import NON_RETRYABLE, Saga, idempotency_key, undoable
from tests.system.applications.program import Declined, Program, Story, all_or_nothing, find, post

RETRIES = RetryPolicy(
    maximum_attempts=5, non_retryable_error_types=["KeyError", "ValueError", "JSONDecodeError"]
)
OPTIONS = {"start_to_close_timeout": timedelta(seconds=30), "retry_policy": RETRIES}


@contextmanager
def wrap_errors() -> Generator[None]:
    try:
        yield
    except Declined as error:
        raise ApplicationError(str(error), type="Declined", non_retryable=True) from error
    except httpx.HTTPError as error:
        raise ApplicationError("the request failed", type="ShopError", non_retryable=True) from error


@activity.defn
async def charge_card(order: str) -> str:
    with wrap_errors():
        return await post(order, "charges", key=idempotency_key(), amount=30)


@activity.defn
async def refund_card(order: str, charge: str) -> None:
    with wrap_errors():
        await post(order, "refunds", key=idempotency_key(), reverses=charge)


@activity.defn
async def create_shipment(order: str, item: str) -> str:
    with wrap_errors():
        return await post(order, "shipments", key=idempotency_key(), item=item)


@activity.defn
async def recall_shipment(order: str, shipment: str) -> None:
    with wrap_errors():
        await post(order, "recalls", key=idempotency_key(), reverses=shipment)


async def find_charge(order: str) -> str | None:
    with wrap_errors():
        return await find(order, "charges", key=idempotency_key(), status="active")


async def find_shipment(order: str) -> str | None:
    with wrap_errors():
        return await find(order, "shipments", key=idempotency_key(), status="active")


def declare(**options: Any) -> None:
    options |= {"idempotent": True, "lookup_by_key": True}
    undoable(charge_card, undo=refund_card, lookup=find_charge, **options)
    undoable(create_shipment, undo=recall_shipment, lookup=find_shipment, **options)


@workflow.defn
class CheckoutByHand:
    """Refunds if the shipment fails."""

    @workflow.run
    async def run(self, order: str, item: str) -> None:
        charge = await workflow.execute_activity(charge_card, order, **OPTIONS)
        try:
            await workflow.execute_activity(create_shipment, args=[order, item], **OPTIONS)
        except ActivityError:
            await workflow.execute_activity(refund_card, args=[order, charge], **OPTIONS)
            raise


@workflow.defn
class Checkout:
    """Charges and ships, or does neither."""

    @workflow.run
    async def run(self, order: str, item: str) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(charge_card, order, **OPTIONS)
            await workflow.execute_activity(create_shipment, args=[order, item], **OPTIONS)
            await saga.commit()


PROGRAM = Program(
    activities=[charge_card, refund_card, create_shipment, recall_shipment],
    by_hand=CheckoutByHand,
    with_rescind=Checkout,
    declarations={
        "first": partial(declare, rejected=NON_RETRYABLE),
        "manual": partial(declare, rejected=["Declined"], undoes_remainder=True),
    },
    stories={"shipped": Story(("book",), completes=True), "out of stock": Story(("piano",), completes=False)},
    declines=lambda entry: entry.get("item") == "piano",
    is_right=all_or_nothing(charges="refunds", shipments="recalls"),
)
