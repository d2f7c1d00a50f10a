"""The saga that the manual teaches: steps with idempotency keys and lookups, and a final commit.

The hand-written saga calls the same activities, so it sends the same keys. No response is lost, so it needs no lookup.
"""

import uuid
from collections.abc import Awaitable, Callable, Sequence
from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from benchmarks.workloads import WorkloadInput, call_provider
from rescind import Risk, Saga, idempotency_key, undoable
from tests.compat.keywords import new_keywords

_TIMEOUT = timedelta(seconds=10)

_entries: dict[str, str] = {}  # the provider's IDs, by idempotency key
_refunded: set[str] = set()


class PaymentInput(WorkloadInput):
    """The workflow input. `note` is added to each request."""

    note: str = ""


async def _create_entry(seconds: float, *, is_declined: bool) -> str:
    await call_provider("forward", seconds)
    if is_declined:
        raise ApplicationError("declined", type="Declined", non_retryable=True)
    return _entries.setdefault(idempotency_key(), f"entry-{uuid.uuid4().hex}")


@activity.defn
async def charge(order: str, seconds: float, is_declined: bool) -> str:  # noqa: FBT001  (arguments are positional)
    """A reversible step."""
    return await _create_entry(seconds, is_declined=is_declined)


@activity.defn
async def issue_ticket(order: str, seconds: float, is_declined: bool) -> str:  # noqa: FBT001  (as above)
    """The pivot."""
    return await _create_entry(seconds, is_declined=is_declined)


@activity.defn
async def pay_organizer(order: str, seconds: float, is_declined: bool) -> str:  # noqa: FBT001  (as above)
    """An irreversible step after the pivot."""
    return await _create_entry(seconds, is_declined=is_declined)


@activity.defn
async def refund(payment: str, seconds: float) -> None:
    """The compensation of `charge`."""
    await call_provider("undo", seconds)
    _refunded.add(_entries.setdefault(idempotency_key(), payment))


async def find_entry(order: str, seconds: float) -> str | None:
    """The lookup of every step, which is as slow as any other call."""
    await call_provider("lookup", seconds)
    entry = _entries.get(idempotency_key())
    return None if entry in _refunded else entry


undoable(
    charge,
    undo=refund,
    lookup=find_entry,
    idempotent=True,
    rejected=["Declined"],
    undo_timeout=_TIMEOUT,
    **new_keywords(lookup_by_key=True),
)
undoable(
    issue_ticket,
    undo=None,
    risk=Risk.HIGH,
    lookup=find_entry,
    idempotent=True,
    rejected=["Declined"],
    **new_keywords(lookup_by_key=True),
)
undoable(
    pay_organizer,
    undo=None,
    risk=Risk.HIGH,
    lookup=find_entry,
    idempotent=True,
    rejected=["Declined"],
    **new_keywords(lookup_by_key=True),
)

PAYMENT_ACTIVITIES: Sequence[Callable[..., Any]] = (charge, issue_ticket, pay_organizer, refund)


async def _call(function: Callable[..., Any], params: PaymentInput, *args: object) -> Any:
    run: Callable[..., Awaitable[Any]]
    run = workflow.execute_local_activity if params.local else workflow.execute_activity
    return await run(function, args=args, start_to_close_timeout=_TIMEOUT)


async def _run_step(function: Callable[..., Any], params: PaymentInput, number: int) -> Any:
    order = f"{workflow.info().workflow_id}/{number}{params.note}"
    return await _call(function, params, order, params.seconds, params.fails and number == params.steps - 1)


@workflow.defn
class Payments:
    """The saga of the README."""

    @workflow.run
    async def run(self, params: PaymentInput) -> None:
        """Run the steps."""
        async with Saga(locks=[workflow.info().workflow_id] if params.lock else []) as saga:
            for number in range(params.steps):
                await _run_step(charge, params, number)
            await saga.commit(final=True)


@workflow.defn
class PaymentsWithPivot(Payments):
    """The saga of docs/tutorial.md, with more charges before its two irreversible steps."""

    @workflow.run
    async def run(self, params: PaymentInput) -> None:
        """Run the steps."""
        async with Saga(pivot=issue_ticket, approved=[issue_ticket, pay_organizer]) as saga:
            for number, function in enumerate([*[charge] * (params.steps - 2), issue_ticket, pay_organizer]):
                await _run_step(function, params, number)
            await saga.commit(final=True)


@workflow.defn
class PaymentsByHand:
    """The baseline: plain activities and a list of payments to refund."""

    @workflow.run
    async def run(self, params: PaymentInput) -> None:
        """Run the steps."""
        payments: list[str] = []
        try:
            for number in range(params.steps):
                payments.append(await _run_step(charge, params, number))  # noqa: PERF401  (a failure keeps the list)
        except Exception:
            for payment in reversed(payments):
                await _call(refund, params, payment, params.seconds)
            raise
