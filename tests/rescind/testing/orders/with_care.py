"""The same by hand with all care: it waits for a call that was cancelled, and no second cancellation loses an undo."""

import asyncio
from collections.abc import Callable
from typing import Any

from temporalio import workflow
from temporalio.exceptions import FailureError

with workflow.unsafe.imports_passed_through():
    from tests.rescind.testing.orders.by_hand import (
        SOON,
        TRIES,
        Order,
        book_courier,
        cancel_courier,
        charge,
        confirm,
        refund,
        release,
        reserve,
    )


async def do(activity: Callable[..., Any], order: Order) -> Any:
    waits = workflow.ActivityCancellationType.WAIT_CANCELLATION_COMPLETED
    return await workflow.execute_activity(
        activity, order, start_to_close_timeout=SOON, retry_policy=TRIES, cancellation_type=waits
    )


@workflow.defn
class PlaceOrder:
    """The same, and each call is waited for."""

    @workflow.run
    async def run(self, order: Order) -> None:
        undos: list[tuple[Any, Any]] = []
        try:
            undos.append((release, order))
            await do(reserve, order)
            undos.append((refund, order))
            await do(charge, order)
            undos.append((cancel_courier, await do(book_courier, order)))
            await do(confirm, order)
        except FailureError, asyncio.CancelledError:
            await asyncio.shield(asyncio.create_task(self.undo(undos)))
            raise

    async def undo(self, undos: list[tuple[Any, Any]]) -> None:
        for undo, argument in reversed(undos):
            await workflow.execute_activity(undo, argument, start_to_close_timeout=SOON)
