"""Automatic, thread-safe step heartbeats that preserve the tool's own heartbeat details.

Heartbeats also carry the number of attempts that made no call, because read-only tools have no ledger record.
"""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, NoReturn, cast

from temporalio import activity
from temporalio.worker import ActivityInboundInterceptor, ActivityOutboundInterceptor, Interceptor


@dataclass(slots=True)
class _HeartbeatState:
    """The event loop that sends an attempt's heartbeats, and the tool's latest details."""

    loop: asyncio.AbstractEventLoop
    details: Sequence[Any]
    is_paused: bool = False


_heartbeat_state: ContextVar[_HeartbeatState | None] = ContextVar("rescind_beating", default=None)

_uncounted_attempts: ContextVar[int] = ContextVar("rescind_idle", default=0)
"""Number of earlier attempts in which the worker did not call the tool."""

_on_heartbeat: ContextVar[Callable[[], None] | None] = ContextVar("rescind_on_heartbeat", default=None)

_UNCOUNTED_ATTEMPTS_KEY = "rescind_idle"


def counted_attempt_number() -> int:
    """Return the attempt number, excluding attempts that made no call."""
    return activity.info().attempt - _uncounted_attempts.get()


async def mark_attempt_uncounted() -> None:
    """Record in the heartbeat details that this attempt made no call."""
    _uncounted_attempts.set(_uncounted_attempts.get() + 1)
    activity.heartbeat(*activity.info().heartbeat_details)
    await asyncio.sleep(0)  # let the event loop send the heartbeat


async def discount_earlier_attempts() -> None:
    """Restart the count once, because earlier attempts may have failed on a worker that could not decrypt them."""
    if not _uncounted_attempts.get() and activity.info().attempt > 1:
        _uncounted_attempts.set(activity.info().attempt - 2)
        await mark_attempt_uncounted()


@contextmanager
def auto_heartbeat() -> Generator[None]:
    """Send heartbeats while the block runs, if the activity has a heartbeat timeout.

    The first one waits for a third of the timeout, so a short attempt sends none. An immediate one would cost a write
    on the server, and throttle the tool's own heartbeats.
    """
    state = _HeartbeatState(asyncio.get_running_loop(), activity.info().heartbeat_details)
    _heartbeat_state.set(state)
    interval = activity.info().heartbeat_timeout
    task = (
        asyncio.ensure_future(_heartbeat_forever(state, interval.total_seconds() / 3)) if interval else None
    )
    try:
        yield
    finally:
        if task:
            task.cancel()


async def _heartbeat_forever(state: _HeartbeatState, seconds: float) -> NoReturn:
    while True:
        await asyncio.sleep(seconds)
        if not state.is_paused:
            activity.heartbeat()


@contextmanager
def watch_own_heartbeats(callback: Callable[[], None], *, manual: bool) -> Generator[None]:
    """Run `callback` on the event loop for each heartbeat that the block sends.

    With `manual`, automatic heartbeats pause, so that a function that stops sending its own times out.
    """
    state = _heartbeat_state.get()
    assert state is not None  # noqa: S101  (set by `auto_heartbeat`)
    token, state.is_paused = _on_heartbeat.set(callback), manual
    try:
        yield
    finally:
        state.is_paused = False
        _on_heartbeat.reset(token)


def get_heartbeat_details() -> Sequence[Any]:
    """Return the latest details that this or an earlier attempt sent."""
    state = _heartbeat_state.get()
    return state.details if state else ()


class StepHeartbeatInterceptor(Interceptor):
    """Forwards step heartbeats to the worker's event loop. Other activities are unaffected.

    The wrapper is an async activity, so Temporal expects its heartbeats on the event loop, but the wrapped tool may run
    in a thread.
    """

    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002  (Temporal's own parameter name)
        """Wrap the next activity interceptor."""
        return _HeartbeatInboundInterceptor(next)


class _HeartbeatInboundInterceptor(ActivityInboundInterceptor):
    def init(self, outbound: ActivityOutboundInterceptor) -> None:
        details = list(outbound.info().heartbeat_details)
        if details and isinstance(details[-1], dict) and _UNCOUNTED_ATTEMPTS_KEY in details[-1]:
            _uncounted_attempts.set(cast("dict[str, int]", details.pop())[_UNCOUNTED_ATTEMPTS_KEY])
        super().init(_HeartbeatOutboundInterceptor(outbound, details))


class _HeartbeatOutboundInterceptor(ActivityOutboundInterceptor):
    def __init__(self, outbound: ActivityOutboundInterceptor, details: Sequence[Any]) -> None:
        super().__init__(outbound)
        self._details = details

    def info(self) -> activity.Info:
        """Return the activity info with only the tool's own heartbeat details."""
        info = self.next.info()
        has_marker = len(info.heartbeat_details) > len(self._details)
        return dataclasses.replace(info, heartbeat_details=self._details) if has_marker else info

    def heartbeat(self, *details: Any) -> None:
        """Send a heartbeat, repeating the latest details if none are given."""
        state = _heartbeat_state.get()
        if state is None:
            self.next.heartbeat(*details)
            return
        state.details = details or state.details
        marker = [{_UNCOUNTED_ATTEMPTS_KEY: _uncounted_attempts.get()}] if _uncounted_attempts.get() else []
        state.loop.call_soon_threadsafe(self.next.heartbeat, *(*state.details, *marker))
        if callback := _on_heartbeat.get():
            state.loop.call_soon_threadsafe(callback)
