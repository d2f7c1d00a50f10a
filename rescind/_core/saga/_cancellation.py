"""Deterministic cancellation, shielding and eviction handling in workflows.

The event loop's order decides the order of a workflow's commands. An added or removed task, callback or wait in these
helpers can therefore break the replay of their callers. `tests/rescind/saga/test_event_loop_order.py` pins that order.
"""

import asyncio
import contextvars
import sys
from collections.abc import Callable, Coroutine, Generator
from contextlib import ExitStack, contextmanager
from typing import Any

from temporalio import workflow

is_cancellation_handled = contextvars.ContextVar("rescind_cancellation_handled", default=False)
"""True in a keyed saga that cleans up after the workflow's cancellation."""


def is_workflow_cancelled() -> bool:
    """Return whether the workflow has a cancellation request that applies to the current task's saga."""
    return workflow.cancellation_reason() is not None and not is_cancellation_handled.get()


def mark_cancellation_handled() -> None:
    """Keep a cancellation that the current task has caught from cancelling its next steps."""
    is_cancellation_handled.set(workflow.cancellation_reason() is not None)
    task = asyncio.current_task()
    while task and task.cancelling():
        task.uncancel()


def is_result_dropped(caller: asyncio.Task[Any] | None, call: asyncio.Task[Any]) -> bool:
    """Return whether a task that awaits a finished call will get a cancellation instead of the result.

    This reads private attributes of the task, because asyncio has no public accessor.
    """
    return getattr(caller, "_fut_waiter", None) is call and bool(getattr(caller, "_must_cancel", False))


class InFlightTasks:
    """The running activities and child workflows of a saga, by step, in start order.

    `asyncio.TaskGroup` cancels tasks in set order, which differs between replays, but Temporal requires a deterministic
    command order. Cancellations are therefore collected for one event loop iteration and issued in start order.
    """

    def __init__(self) -> None:
        self._tasks: dict[str, asyncio.Task[Any]] = {}
        self._cancelled: set[str] = set()

    async def wait_for_step[T](self, step: str, task: asyncio.Task[T]) -> T:
        """Await a step's task, forwarding cancellation in deterministic order."""
        self._tasks[step] = task
        task.add_done_callback(lambda _: self._tasks.pop(step, None))
        return await await_shielded(task, lambda: self._cancel_soon(step))

    def cancel(self, step: str) -> None:
        """Request cancellation of a step's task. The step still waits for the task to finish."""
        if task := self._tasks.get(step):
            task.cancel()

    def _cancel_soon(self, step: str) -> None:
        if not self._cancelled:
            asyncio.get_running_loop().call_soon(self._cancel_all)
        self._cancelled.add(step)

    def _cancel_all(self) -> None:
        for step, task in [*self._tasks.items()]:
            if step in self._cancelled:
                task.cancel()
        self._cancelled.clear()


def raise_if_evicted() -> None:
    """Raise if the workflow is being evicted from the worker's cache.

    Eviction cancels every task and runs every `finally`, but must not trigger an unwind. The SDK raises on any workflow
    mutation during eviction, so a no-op update of the current details detects it.
    """
    workflow.set_current_details(workflow.get_current_details())


async def run_shielded[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine to completion in its own task, ignoring cancellation of the caller."""
    return await await_shielded(asyncio.ensure_future(coroutine), lambda: None)


async def wait_shielded(condition: Callable[[], bool]) -> None:
    """Wait for a condition, ignoring cancellation. Do not yield if it already holds."""
    if not condition():
        await run_shielded(workflow.wait_condition(condition))


@contextmanager
def redeliver_cancellation(*, when: Callable[[], bool] = lambda: True) -> Generator[None]:
    """Cancel the current task again at its next `await` if the `with` block has ignored a cancellation.

    Shielded code swallows cancellations, and a long-lived task must still stop. `when` is checked as the block exits.
    """
    task = asyncio.current_task()
    requests = task.cancelling() if task else 0

    def cancel_again() -> None:
        # An `asyncio.timeout` may have withdrawn its request by now.
        if task and task.cancelling() > requests:
            task.uncancel()  # the repeated request must not count as a further one
            task.cancel()

    def schedule() -> None:
        if task and task.cancelling() > requests and when():
            task.get_loop().call_soon(cancel_again)

    try:
        yield
    except Exception:
        schedule()
        raise
    schedule()


async def await_shielded[T](task: asyncio.Task[T], on_cancel: Callable[[], object]) -> T:
    """Await a task until it finishes, calling `on_cancel` each time the caller is cancelled."""
    with ExitStack() as stack:
        while True:
            try:
                return await asyncio.shield(task)
            except asyncio.CancelledError as error:
                raise_if_evicted()
                if task.done():
                    raise
                on_cancel()
                # An AnyIO scope, as behind pydantic-ai's tool timeout, cancels again in each iteration of the event
                # loop, so the workflow task would never end.
                anyio = sys.modules.get("anyio") if "cancel scope" in str(error) else None
                if anyio:
                    stack.enter_context(anyio.CancelScope(shield=True))
