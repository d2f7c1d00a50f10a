"""The threads of an attempt. It is in flight only once it has one, and until its code has stopped.

If an async activity fails, the attempt also waits for the threads that the activity started through `asyncio`, as with
`asyncio.to_thread`, because they may still write. A thread that never ends would block the rollback, so a client's
long-lived threads must be started outside the activity.
"""

from __future__ import annotations

import asyncio
import functools
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from queue import Empty, SimpleQueue
from typing import Any, cast

from rescind._core._timings import TIMINGS
from rescind._core.adapters._activity_context import AttemptContext, get_current_attempt
from rescind._core.ledger._errors import LedgerError

_Extend = Callable[[float], Awaitable[object]]

_Job = tuple[Future[Any], Callable[[], Any]]
"""The future that `HeldThread.submit` has returned, and the function that resolves it."""

_EXTENSION_MARGIN_SECONDS = 2.0
"""How long before the in-flight deadline an attempt starts to move it."""


class HeldThread(ThreadPoolExecutor):
    """Runs functions on one thread of another pool, which it occupies until it is released. It starts none itself."""

    def __init__(self, pool: ThreadPoolExecutor) -> None:
        super().__init__(1)
        self._pool = pool
        self.started = Future[None]()
        self._latest = Future[Any]()
        self._latest.cancel()  # a future that is done means that the thread is idle
        self._jobs = SimpleQueue[_Job | None]()  # None releases the thread
        self._loop = asyncio.get_running_loop()
        self._is_serving = True
        pool.submit(self._serve)

    def can_replace(self, pool: Executor) -> bool:
        """Return False for another pool, and while the thread still runs a lookup that has timed out."""
        return pool is self._pool and self._is_serving and self._latest.done()

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        """See base class."""
        self._latest = Future[Any]()
        self._jobs.put((self._latest, functools.partial(fn, *args, **kwargs)))
        return self._latest

    def release(self) -> None:
        """Return the thread to its pool once its functions have ended."""
        self._jobs.put(None)

    def _serve(self) -> None:
        self.started.set_result(None)
        while job := self._wait_for_job():
            future, function = job
            try:
                if future.set_running_or_notify_cancel():
                    future.set_result(function())
            except BaseException as error:  # noqa: BLE001  (the caller receives it, as from any executor)
                future.set_exception(error)

    def _wait_for_job(self) -> _Job | None:
        """Give up once the loop has stopped, as after Ctrl-C. Python could not exit while the thread is held."""
        while self._loop.is_running() or not self._jobs.empty():
            with suppress(Empty):
                return self._jobs.get(timeout=1)
        self._is_serving = False
        return None


held_thread = ContextVar[HeldThread | None]("rescind_held_thread", default=None)
"""The thread of the worker's executor that the current attempt keeps for its functions."""


@asynccontextmanager
async def hold_thread(pool: ThreadPoolExecutor, seconds: float) -> AsyncGenerator[bool]:
    """Keep a thread of the pool while the block runs. Yield False if none becomes free in that time."""
    held = HeldThread(pool)
    held_thread.set(held)
    try:
        done, _ = await asyncio.wait([asyncio.wrap_future(held.started)], timeout=seconds)
        yield bool(done)
    finally:
        held_thread.set(None)
        held.release()


class _ThreadTracker:
    """Stands in for a loop's `run_in_executor`, which `asyncio.to_thread` calls too. Only attempts are affected."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._run_in_executor = loop.run_in_executor

    def __call__(
        self, executor: Executor | None, function: Callable[..., Any], *args: Any
    ) -> asyncio.Future[Any]:
        attempt = get_current_attempt()
        if attempt is None or attempt.threads is None:
            return self._run_in_executor(executor, function, *args)
        if not isinstance(executor, ThreadPoolExecutor | None):  # a process pool could not pickle `run`
            return self._run_in_executor(executor, function, *args)
        threads = attempt.threads
        stopped = Future[None]()

        def run() -> Any:
            if not stopped.set_running_or_notify_cancel():
                return None
            try:
                return function(*args)
            finally:
                stopped.set_result(None)

        future = self._run_in_executor(executor, run)
        threads[stopped] = future
        stopped.add_done_callback(threads.pop)
        future.add_done_callback(lambda _: stopped.cancel())  # only affects a function that has not started
        return future


def _track_threads(attempt: AttemptContext) -> None:
    """Record in the attempt each thread that it starts from now on."""
    attempt.threads = {}
    if not isinstance(cast("object", attempt.loop.run_in_executor), _ThreadTracker):
        with suppress(AttributeError):  # a loop that is written in C may not allow it
            attempt.loop.run_in_executor = _ThreadTracker(attempt.loop)  # type: ignore[method-assign, assignment]  # (asyncio has no hook)


@asynccontextmanager
async def keep_in_flight(attempt: AttemptContext, extend: _Extend) -> AsyncGenerator[None]:
    """Move the attempt's in-flight deadline for as long as the block runs, and follow the threads that it starts.

    `extend` records that the attempt may take effect for that many more seconds.
    """
    _track_threads(attempt)
    stopped = attempt.loop.create_future()
    deadline = attempt.deadline
    extending: list[asyncio.Task[None]] = []
    timer = attempt.loop.call_later(  # most attempts end long before they need the task
        deadline - time.monotonic() - _EXTENSION_MARGIN_SECONDS,
        lambda: extending.append(asyncio.create_task(_extend_until(stopped, deadline, extend))),
    )
    try:
        yield
    finally:
        timer.cancel()
        stopped.set_result(None)
        if extending:
            await extending[0]  # an extension must not overtake the attempt's outcome


async def _extend_until(stopped: asyncio.Future[None], deadline: float, extend: _Extend) -> None:
    timeout = 0.0
    while not stopped.done():
        done, _ = await asyncio.wait([stopped], timeout=timeout)
        if done:
            return
        # The periods grow, so that they add few journal entries.
        overrun = time.monotonic() - deadline
        lease = min(max(TIMINGS.min_lease_seconds, overrun), TIMINGS.max_lease_seconds)
        timeout = lease / 2
        try:
            await extend(lease)
        except LedgerError:
            timeout = TIMINGS.ledger_resend_seconds


async def wait_for_threads(attempt: AttemptContext, extend: _Extend, *, only_abandoned: bool = False) -> None:
    """Wait for the threads that a failed function has left running.

    Args:
        attempt: The function's attempt.
        extend: See `keep_in_flight`.
        only_abandoned: The error shows that the call had no effect. A thread that some task still awaits then belongs
            to a client's background work.
    """
    running = [
        asyncio.wrap_future(end)
        for end, future in dict(attempt.threads or {}).items()
        if future.cancelled() or not only_abandoned
    ]
    if running:
        async with keep_in_flight(attempt, extend):
            await asyncio.wait(running)
