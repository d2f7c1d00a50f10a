"""Admission control: a worker starts only as many attempts as its ledger connections can serve.

Temporal's timeouts run from the moment a worker takes a task, so the queue must form on the server. An attempt that
gets no connection promptly records nothing, and keeps its activity slot until there is room. The worker therefore
stops taking tasks, and the task that it takes for the freed slot has all of its time left.
"""

import asyncio
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from temporalio import activity

from rescind._core._loop_lag import explain_lag
from rescind._core._timings import TIMINGS
from rescind._core.ledger._turnstile import LedgerBusy, Ticket, Turnstile, current_ticket, get_patience
from rescind._core.worker.runtime._attempt import auto_heartbeat, mark_attempt_uncounted
from rescind._core.worker.runtime._failures import overloaded_error

_FAILURE_DELIVERY_SECONDS = 2.0
"""The failure must reach the server before the activity times out, or the retry would back off."""


@asynccontextmanager
async def admit_attempt() -> AsyncGenerator[Ticket]:
    """Run an attempt that changes nothing before its first ledger statement, and is retried without limit.

    Raises:
        ApplicationError: Type `Overloaded` if that statement was turned away. The attempt is not counted.
    """
    started = time.monotonic()
    patience = get_patience()
    ticket = Ticket(max_wait=TIMINGS.admission_wait_seconds * patience, patience=patience)
    current_ticket.set(ticket)
    try:
        yield ticket
    except LedgerBusy as busy:
        seconds = TIMINGS.max_slot_hold_seconds
        if timeout := activity.info().start_to_close_timeout:
            ends_at = started + timeout.total_seconds() - _FAILURE_DELIVERY_SECONDS
            seconds = min(seconds, ends_at - time.monotonic())
        with auto_heartbeat():
            await _hold_slot(busy.turnstile, seconds)
            await mark_attempt_uncounted()
        remedy = "If this lasts, check the database or increase RescindPlugin(ledger_connections=...)"
        raise overloaded_error(str(busy), explain_lag() or remedy) from None


async def _hold_slot(turnstile: Turnstile, seconds: float) -> None:
    """Keep the activity slot for up to `seconds`, until the ledger has room, or until the activity is told to stop."""
    ends = (turnstile.wait_for_room(), activity.wait_for_cancelled(), activity.wait_for_worker_shutdown())
    tasks = [asyncio.ensure_future(end) for end in ends]
    try:
        await asyncio.wait(tasks, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
