"""Deterministic cancellation, step throttling, shielding and eviction handling in workflows.

The event loop's order decides the order of a workflow's commands. An added or removed task, callback or wait in these
helpers can therefore break the replay of their callers. So can a changed limit of steps, bytes or undos.
"""

import asyncio
import contextvars
import sys
from collections.abc import Callable, Coroutine, Generator, Iterable
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from typing import Any

from temporalio import workflow

from rescind._core.contract._errors import SagaRefused
from rescind._core.protocol._payloads import MAX_PAYLOAD_BYTES
from rescind._core.saga._patches import Patch
from rescind._core.saga._phase import SagaProgress

is_cancellation_handled = contextvars.ContextVar("rescind_cancellation_handled", default=False)
"""True in a keyed saga that cleans up after the workflow's cancellation."""

_MAX_WORKFLOW_TASK_BYTES = 2 * MAX_PAYLOAD_BYTES
"""The server terminates a workflow if the commands of one workflow task exceed 4 MiB."""

_MAX_CONCURRENT_STEPS = 500
"""With more than 2,000 pending activities, the server fails the workflow task indefinitely."""

MAX_CONCURRENT_UNDOS = 32
"""How many compensations a saga with `parallel_undo` runs at a time.

It also limits the concurrent steps that each step lists, and that the ledger stores: see `limit_concurrent_steps`.
"""

_MAX_LISTED_BYTES = 1_000
"""Limits the names of a step's concurrent steps. They are in its input, and a workflow task can schedule 500 steps."""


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


class StepThrottle:
    """Limits concurrent steps and the request bytes per workflow task. `waiting` lists the delayed steps."""

    def __init__(self) -> None:
        self.waiting: list[str] = []
        self._running_count = 0
        self._history_length = 0
        self._bytes = 0
        self._lock = asyncio.Lock()

    @contextmanager
    def count_running(self) -> Generator[None]:
        """Count a step as running for the duration of the block."""
        self._running_count += 1
        try:
            yield
        finally:
            self._running_count -= 1

    async def admit(self, step: str, size: int) -> None:
        """Wait until a request of `size` bytes can be scheduled. Do not yield if it can be scheduled immediately."""
        is_full = self._running_count >= _MAX_CONCURRENT_STEPS
        at_capacity = is_full and Patch.LIMIT_CONCURRENT_STEPS.is_active()
        if not at_capacity:
            if self._try_reserve_bytes(size):
                return
            if not Patch.LIMIT_PENDING_BYTES.is_active():
                return
        self.waiting.append(step)
        try:
            async with self._lock:
                if at_capacity:
                    await workflow.wait_condition(lambda: self._running_count < _MAX_CONCURRENT_STEPS)
                while not self._try_reserve_bytes(size):  # the timer starts a new workflow task
                    await workflow.sleep(timedelta(milliseconds=1), summary="throttle large requests")
        finally:
            self.waiting.remove(step)

    def _try_reserve_bytes(self, size: int) -> bool:
        """Add a request to the current workflow task's total, if it fits. The task's first request always fits."""
        history_length = workflow.info().get_current_history_length()
        if history_length != self._history_length:  # a new workflow task has begun
            self._history_length = history_length
            self._bytes = 0
        if self._bytes and self._bytes + size > _MAX_WORKFLOW_TASK_BYTES:
            return False
        self._bytes += size
        return True


class StartingSteps:
    """Tracks steps until they have a record, to find those that a commit or continue-as-new overtakes unnoticed.

    For example, a block calls `start_activity` and commits without awaiting the handle. The step's task runs only after
    the commit and is rejected, but no code sees that error. `get_dropped` reports the step, so that the seal fails.

    Attributes:
        commit_callback: The scheduled check whether the block continues after its commit. It starts no step.
    """

    def __init__(self, progress: SagaProgress) -> None:
        self._progress = progress
        self.commit_callback: asyncio.Handle | None = None
        self._starting: list[str] = []
        # The label of each overtaken step, and the task that got its error, or None if the block had exited by then.
        self._rejected: list[tuple[str, asyncio.Task[Any] | None]] = []

    @contextmanager
    def track(self, label: str) -> Generator[None]:
        """Count a step as starting for the duration of the block, and remember it if it was overtaken."""
        self._starting.append(label)
        try:
            yield
        except SagaRefused as error:
            if self._progress.is_committed or self._progress.has_continued:
                workflow.logger.error(error.message)
                receiver = None if self._progress.has_left_block else asyncio.current_task()
                self._rejected.append((label, receiver))
            raise
        finally:
            self._starting.remove(label)

    def note_commit_callback(self, callback: asyncio.Handle) -> None:
        """Remember this callback, so that `find_dropped_steps` does not take it for a task that could start a step."""
        self.commit_callback = callback

    @property
    def has_any(self) -> bool:
        """Whether a step is starting."""
        return bool(self._starting)

    def get_dropped(self) -> list[str]:
        """Return the steps that are still starting, or whose rejection no code in the saga block has received."""
        # asyncio sets this flag while a task's exception has not been retrieved.
        unseen = (
            label for label, task in self._rejected if task is None or getattr(task, "_log_traceback", False)
        )
        return [*self._starting, *unseen]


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


def limit_concurrent_steps(newest_first: Iterable[str]) -> tuple[str, ...]:
    """Keep the newest steps that fit the limits. An omitted step counts as a dependency."""
    kept = list[str]()
    size = 0
    for step in newest_first:
        size += len(step.encode(errors="surrogatepass"))
        if len(kept) == MAX_CONCURRENT_UNDOS - 1 or size > _MAX_LISTED_BYTES:
            break
        kept.append(step)
    return tuple(kept)
