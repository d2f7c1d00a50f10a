"""Keeps the ledger's record of an attempt true to the time in which its code can run.

Python cannot stop a thread, so an attempt is in flight until its function and that function's threads have stopped.
This module has three parts:

- `hold_thread` takes a thread of the worker's executor before the attempt is recorded. A call that is still queued when
  its worker is killed is then not left in doubt.
- `keep_in_flight` moves the in-flight deadline while a function overruns it, and records the threads that it starts.
- `wait_for_threads` waits for those threads if the function fails, because they may still write. A thread that never
  ends would block the rollback, so a client's long-lived threads must be started outside the activity.

Only threads that are started through `asyncio` are seen, as with `asyncio.to_thread`. See `_ThreadTracker`.
"""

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
from rescind._core.wire._watching import keep_watching

_Extend = Callable[[float], Awaitable[object]]

_Job = tuple[Future[Any], Callable[[], Any]]
"""The future that `HeldThread.submit` has returned, and the function that resolves it."""

_EXTENSION_MARGIN_SECONDS = 2.0
"""How long before the in-flight deadline an attempt starts to move it."""


class HeldThread(ThreadPoolExecutor):
    """An executor that runs functions on one thread of another pool, which it occupies until it is released.

    It starts no thread itself, but must be a `ThreadPoolExecutor`, because `_ThreadTracker` ignores other executors.
    `_serve` and `_wait_for_job` run on the held thread, and the other methods on the event loop.

    Attributes:
        started: Resolved once the pool has provided the thread.
    """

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
        """Return whether a function that is meant for `pool` can start on this thread immediately.

        It cannot while the thread is busy, for example with a lookup that has timed out.
        """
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
"""The thread of the worker's executor that the current attempt keeps. `ApplicationCaller` runs functions on it."""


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
    """Replaces a loop's `run_in_executor`, which `asyncio.to_thread` calls too, to record an attempt's threads.

    asyncio has no hook for this, and its future cannot show when a thread ends: once cancelled, it is done although the
    function keeps running. So each call gets a second future, `stopped`, which is done only when the function has ended
    or can no longer start. Until then, `attempt.threads` maps `stopped` to asyncio's future.

    The replacement stays for the life of the loop, and all of the application's calls go through it. It must therefore
    return the original method's future, and pass on a call from outside an attempt unchanged.
    """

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
        function = keep_watching(function)

        def run() -> Any:
            # This is atomic with `stopped.cancel()` below, so a function that counts as stopped never starts.
            if not stopped.set_running_or_notify_cancel():
                return None
            try:
                return function(*args)
            finally:
                stopped.set_result(None)

        future = self._run_in_executor(executor, run)
        threads[stopped] = future
        stopped.add_done_callback(threads.pop)  # after the entry exists, because the thread may have ended
        future.add_done_callback(lambda _: stopped.cancel())  # only affects a function that has not started
        return future


def _track_threads(attempt: AttemptContext) -> None:
    """Start a new record of the attempt's threads, and install the tracker unless the loop already has it.

    On a loop that does not allow the replacement, no threads are recorded and none are waited for.
    """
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
    """Extend the deadline immediately, and again halfway through each extension, until `stopped` is done."""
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
        for end, future in dict(attempt.threads or {}).items()  # a copy, as threads remove their entries
        if future.cancelled() or not only_abandoned
    ]
    if running:
        async with keep_in_flight(attempt, extend):
            await asyncio.wait(running)
