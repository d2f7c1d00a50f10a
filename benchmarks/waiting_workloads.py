"""Sagas that wait, in each of the ways that `waiting_costs` counts. This module also runs on release 0.6.0."""

from datetime import timedelta

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError

from rescind import Applied, Saga, undoable
from tests.compat.keywords import new_keywords

BOOKED: set[str] = set()
"""The provider's books."""

_TIMEOUT, _MONTH = timedelta(seconds=15), timedelta(days=30)


@activity.defn
async def book(order: str) -> str:
    """Book an order."""
    BOOKED.add(order)
    return order


@activity.defn
async def cancel(order: str) -> None:
    """Cancel its booking."""
    BOOKED.discard(order)


@activity.defn
async def capture(order: str) -> str:
    """Fail without an effect."""
    raise ApplicationError(f"{order} was declined", type="Declined", non_retryable=True)


@activity.defn
async def debit(order: str) -> str:
    """Start a payment that does not settle."""
    BOOKED.add(f"{order}/debit")
    raise ApplicationError(f"{order} is pending")


async def find_debit(order: str) -> Applied[str] | None:
    """Report that payment as pending."""
    return Applied(result=order, partial=True) if f"{order}/debit" in BOOKED else None


undoable(book, undo=cancel, idempotent=True, **new_keywords(creates=True, undo_idempotent=True))
undoable(
    capture,
    undo=cancel,
    idempotent=True,
    rejected=["Declined"],
    **new_keywords(creates=True, undo_idempotent=True),
)
undoable(
    debit,
    undo=cancel,
    lookup=find_debit,
    idempotent=True,
    max_provider_delay=timedelta(0),
    **new_keywords(lookup_by_key=False, creates=True),
)

ACTIVITIES = (book, cancel, capture, debit)

ESCALATED_KINDS = ("failed", "pending", "unfinished")
"""The kinds that pass a pivot, and then wait for an operator."""


@workflow.defn(sandboxed=False)
class Waiting:
    """Makes a booking, and then waits."""

    @workflow.run
    async def run(self, kind: str) -> None:
        """`kind` is one of `ESCALATED_KINDS`, `open`, `keyed`, `quick` or `lock`."""
        order = workflow.info().workflow_id
        async with Saga(
            key="order" if kind == "keyed" else None,
            pivot=book if kind in ESCALATED_KINDS else None,
            locks=["stock"] if kind == "lock" else [],
            lock_timeout=_MONTH,
            approval_within=_MONTH,
        ) as saga:
            if kind == "quick":
                await workflow.execute_local_activity(book, order, start_to_close_timeout=_TIMEOUT)
            else:
                await workflow.execute_activity(book, order, start_to_close_timeout=_TIMEOUT)
            if kind == "unfinished":
                raise ApplicationError("the order has no address")
            await workflow.wait_condition(lambda: kind in ESCALATED_KINDS)
            await workflow.execute_activity(
                capture if kind == "failed" else debit,
                order,
                start_to_close_timeout=_TIMEOUT,
                retry_policy=RetryPolicy(maximum_attempts=2),
            )
            await saga.commit()
