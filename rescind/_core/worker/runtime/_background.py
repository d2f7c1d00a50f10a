"""Runs a worker's background jobs for the duration of an `async with` block, and cancels them when it ends."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager

from rescind._core._timings import TIMINGS


@asynccontextmanager
async def run_in_background(work: Coroutine[None, None, None]) -> AsyncGenerator[None]:
    """Run `work` during the block, then cancel it and wait until it has ended."""
    task = asyncio.create_task(work)
    try:
        yield
    finally:
        _cancel_until_done(task)
        await asyncio.wait([task])


def _cancel_until_done(task: asyncio.Task[None]) -> None:
    """Cancel a task repeatedly until it has ended, because a database error can replace a cancellation.

    A timer repeats the cancellation, so that this goes on even if the task's owner is cancelled too.
    """
    if task.cancel():
        task.get_loop().call_later(TIMINGS.failover_paused_poll_seconds, _cancel_until_done, task)


@asynccontextmanager
async def repeat_in_background(*jobs: Callable[[], Awaitable[float | None]]) -> AsyncGenerator[None]:
    """Call each job again after the seconds that it returns, until it returns None or the block ends.

    The block begins once each job has run, or after a short wait, so that a job that hangs cannot stop a worker.
    """
    first_runs = [asyncio.get_running_loop().create_future() for _ in jobs]

    async def repeat(job: Callable[[], Awaitable[float | None]], first_run: asyncio.Future[None]) -> None:
        delay = await job()
        first_run.set_result(None)
        while delay is not None:
            await asyncio.sleep(delay)
            delay = await job()

    async with AsyncExitStack() as stack:
        for job, first_run in zip(jobs, first_runs, strict=True):
            await stack.enter_async_context(run_in_background(repeat(job, first_run)))
        await asyncio.wait(first_runs, timeout=TIMINGS.startup_wait_seconds)
        yield
