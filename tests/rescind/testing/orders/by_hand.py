"""Place an order, all of it or nothing: a saga written by hand, as good engineers write it."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import FailureError

with workflow.unsafe.imports_passed_through():
    from tests.rescind.testing.orders import vendor

SOON = timedelta(seconds=5)
TRIES = RetryPolicy(initial_interval=timedelta(milliseconds=200), maximum_attempts=4)


@dataclass
class Order:
    """What is ordered, by its id."""

    id: str


@activity.defn
def reserve(order: Order) -> None:
    vendor.make("stock", order.id)


@activity.defn
def release(order: Order) -> None:
    vendor.unmake("stock", order.id)


@activity.defn
async def charge(order: Order) -> int:
    return await asyncio.to_thread(vendor.make, "payment", order.id)


@activity.defn
async def refund(order: Order) -> None:
    await asyncio.to_thread(vendor.unmake, "payment", order.id)


@activity.defn
def book_courier(order: Order) -> int:
    return vendor.make("courier", order.id)


@activity.defn
def cancel_courier(booking: int) -> None:
    vendor.cancel(booking)


@activity.defn
def confirm(order: Order) -> None:
    vendor.make("mail", order.id)


ACTIVITIES: list[Callable[..., Any]] = [
    reserve,
    release,
    charge,
    refund,
    book_courier,
    cancel_courier,
    confirm,
]


@workflow.defn
class PlaceOrder:
    """Stock, payment, courier and mail, or none of them."""

    @workflow.run
    async def run(self, order: Order) -> None:
        undos: list[tuple[Any, Any]] = []
        try:
            undos.append((release, order))
            await workflow.execute_activity(reserve, order, start_to_close_timeout=SOON, retry_policy=TRIES)
            undos.append((refund, order))
            await workflow.execute_activity(charge, order, start_to_close_timeout=SOON, retry_policy=TRIES)
            booking = await workflow.execute_activity(
                book_courier, order, start_to_close_timeout=SOON, retry_policy=TRIES
            )
            undos.append((cancel_courier, booking))
            await workflow.execute_activity(confirm, order, start_to_close_timeout=SOON, retry_policy=TRIES)
        except FailureError, asyncio.CancelledError:
            for undo, argument in reversed(undos):
                await workflow.execute_activity(undo, argument, start_to_close_timeout=SOON)
            raise
