"""Chooses between a local and a regular activity, and decides when a workflow task with local activities must end.

A quick step's failure or rollback ends the workflow task. A rejected call might succeed when the task is repeated, so
the failure must reach the history before anything depends on it. The limits on a task's time, local activities and
results keep it below Temporal's size limit, and bound the work to repeat after a crash.

Reads and irreversible steps are never quick. A repeated read could differ, and a pending cancellation must arrive
before an irreversible call.

Replay compares whether each activity is local, so changing that choice needs a `Patch`.
"""

import asyncio
from collections.abc import Awaitable
from datetime import timedelta
from weakref import WeakKeyDictionary

from pydantic_core import to_json
from temporalio import workflow
from temporalio.exceptions import ActivityError, ApplicationError, CancelledError, RetryState

from rescind._core._timings import TIMINGS
from rescind._core.contract._tool import MAX_QUICK_TIMEOUT, AnyTool
from rescind._core.protocol._payloads import StepResult, UndoSpec
from rescind._core.saga._cancellation import raise_if_evicted
from rescind._core.saga._patches import Marker, Patch
from rescind._core.saga._quick_calls import (
    QUICK_STEPS_EXTERN_FUNCTION,
    can_call_locally,
    can_end_task_with_step,
    can_undo_locally,
    local_call,
)
from rescind._core.saga._scheduling import make_activity_error

WORKFLOW_CACHE_EXTERN_FUNCTION = "rescind_has_cache"
"""Registered by workers with a workflow cache, without which the SDK can drop a local activity."""

_MAX_LOCAL_ACTIVITIES_PER_TASK = 200
"""Bounds how many local activities run again after a worker crash."""

_MAX_LOCAL_RESULT_BYTES = 1_000_000
"""The server terminates a workflow if one workflow task exceeds 4 MiB."""

_is_enabled_by_run: WeakKeyDictionary[asyncio.AbstractEventLoop, bool] = WeakKeyDictionary()


def are_quick_steps_enabled() -> bool:
    """Return whether this run uses quick steps. One marker records that, so all of its sagas must agree."""
    run = asyncio.get_running_loop()
    if run not in _is_enabled_by_run:
        requested = (
            QUICK_STEPS_EXTERN_FUNCTION in workflow.extern_functions() or workflow.unsafe.is_replaying()
        )
        _is_enabled_by_run[run] = requested and Marker.QUICK_STEPS.is_active()
    return _is_enabled_by_run[run]


class LocalActivityPolicy:
    """Tracks which of a saga's activities may run locally, and when the current workflow task must end.

    The results of local activities reach the history only when their workflow task ends. This class counts them until
    a regular activity or a timer has completed, which proves that the task has ended, and then resets its counters.
    To end a task, it either makes the next activity a regular one, or waits for a timer.

    Its answers choose commands, so they must be the same on replay. That is why a duration comes from the
    activity's result and not from a clock, and why a marker records each setting of the worker.

    Attributes:
        was_used: Whether the saga has run an activity locally through `await_activity`.
        running: The number of those activities that have not ended.
    """

    def __init__(self) -> None:
        self.was_used = False
        self.running = 0
        self._is_enabled: bool | None = None
        # The local activities since the last reset: their number, the size of their results, and their duration.
        self._activity_count = 0
        self._bytes = 0
        self._seconds = 0.0
        self._must_end_task = False  # until the next reset, no activity may be local
        self._is_step_ending_task = False  # until the next reset, a step has been chosen to end the task
        self._has_step_ended_task = False  # a step has ever been chosen for that; this is never reset
        self._reset_count = 0
        self._end_task_lock = asyncio.Lock()
        self._quick_calls: dict[str, str] = {}  # the activity of each step that is a quick local call

    def should_run_locally(self, tool: AnyTool, step: str) -> bool:
        """Return whether a step should run as a local activity."""
        is_quick = tool.quick and tool.timeout <= MAX_QUICK_TIMEOUT
        if call := local_call.get():  # an intercepted local call is judged by its options instead
            is_quick = can_call_locally(call)
            if is_quick:
                self._quick_calls[step] = call.activity
        return is_quick and self._can_run_locally()

    def should_undo_locally(self, step: str, reversal: UndoSpec, queue: str | None) -> bool:
        """Return whether an undo should run locally, which requires it to be on the workflow's task queue."""
        is_quick = can_undo_locally(self._quick_calls[step]) if step in self._quick_calls else reversal.quick
        return is_quick and _is_current_task_queue(reversal.queue or queue) and self._can_run_locally()

    def should_report_locally(self, queue: str | None) -> bool:
        """Return whether the report should be stored by a local activity, like the undos before it."""
        return self._is_enabled is True and _is_current_task_queue(queue) and self._can_run_locally()

    def should_end_unwind_locally(self, *, can_receive_events: bool) -> bool:
        """Return whether a saga of regular steps should store its report locally. Call it once per run.

        That saves an activity task and a workflow task. Temporal may discard the task, but the history already has the
        unwind and its results, so a repeated task only stores the report again.
        """
        is_possible = WORKFLOW_CACHE_EXTERN_FUNCTION in workflow.extern_functions() and not can_receive_events
        # On replay only the marker counts, because workers and releases may differ in both conditions.
        is_wanted = not self.was_used and (is_possible or workflow.unsafe.is_replaying())
        return is_wanted and Marker.LOCAL_REPORT.is_active()

    def require_regular_activity(self) -> None:
        """Make the next activity a regular one if the saga has run local ones.

        Call this before an activity whose effect would break a repetition of this workflow task, such as the undo of a
        quick step that the repeated task would take for applied.
        """
        if self._activity_count > 0:
            self._must_end_task = True
        else:
            self._must_end_task = self.was_used and Patch.RECORD_BEFORE_QUICK_UNDO.is_active()

    async def yield_workflow_task(self, *, force: bool, can_roll_back: bool = False) -> None:
        """End the workflow task if it has run long, or if forced, so that a pending cancellation arrives.

        A timer delivers it before the next step, but the server fires even the shortest one up to a second late. So a
        step that the cancellation `can_roll_back` may end the task itself, as a regular activity. Concurrent steps
        wait for the timer, so that a cancelled saga makes only one more call.
        """
        async with self._end_task_lock:  # concurrent steps share one timer
            if not self._activity_count:
                return
            if not (force or self._seconds > TIMINGS.max_workflow_task_seconds):
                return
            needs_timer = force or self._is_step_ending_task
            if not needs_timer and can_end_task_with_step(can_roll_back=can_roll_back):
                self._must_end_task = True
                self._is_step_ending_task = True
                self._has_step_ended_task = True
            else:
                await self._end_workflow_task()

    async def end_task_if_required(self) -> None:
        """End the workflow task if its results must be in the history before the saga proceeds."""
        if self._must_end_task:
            await self._end_workflow_task()

    async def _end_workflow_task(self) -> None:
        resets = self._reset_count
        await workflow.sleep(timedelta(milliseconds=1), summary="record local activity results")
        self._reset_unless_overtaken(resets)

    def _reset_unless_overtaken(self, resets: int) -> None:
        """Reset the counters after a wait, unless another wait has done so. `resets` is the count from before the wait.

        A step that ends a task and the timer of its sibling steps can complete in the same workflow task. The first to
        resume resets the counters and may start further local activities, which a second reset would forget. A saga in
        which no step has ended a task always resets them.
        """
        if resets == self._reset_count or not self._has_step_ended_task:
            self.reset_task_counters()

    def reset_task_counters(self) -> None:
        """Reset the counters after a regular activity or timer, which proves that earlier results are recorded."""
        self._activity_count = 0
        self._bytes = 0
        self._seconds = 0.0
        self._must_end_task = False
        self._is_step_ending_task = False
        self._reset_count += 1

    async def await_activity[ResultT](self, handle: Awaitable[ResultT], *, name: str, local: bool) -> ResultT:
        """Await a local or regular activity. Either kind fails with an `ActivityError`."""
        if local:
            return await self._await_local_activity(handle, name)
        resets = self._reset_count
        try:
            result = await handle
        except ActivityError:
            self._reset_unless_overtaken(resets)
            raise
        self._reset_unless_overtaken(resets)
        return result

    async def _await_local_activity[ResultT](self, handle: Awaitable[ResultT], name: str) -> ResultT:
        self._activity_count += 1
        self.was_used = True
        self.running += 1
        try:
            result = await handle
        except (ActivityError, ApplicationError, asyncio.CancelledError) as error:
            raise_if_evicted()
            self._must_end_task = True
            if isinstance(error, ActivityError):
                raise
            if isinstance(error, ApplicationError):
                raise make_activity_error(
                    name, "Activity task failed", RetryState.NON_RETRYABLE_FAILURE
                ) from error
            # Between attempts, cancellation arrives as asyncio.CancelledError.
            cause = CancelledError("Activity cancelled")
            raise make_activity_error(name, cause.message, RetryState.CANCEL_REQUESTED) from cause
        finally:
            self.running -= 1
        self._bytes += len(to_json(result))
        self._seconds += result.seconds if isinstance(result, StepResult) else 0
        if self._activity_count >= _MAX_LOCAL_ACTIVITIES_PER_TASK or self._bytes >= _MAX_LOCAL_RESULT_BYTES:
            self._must_end_task = True
        return result

    def _can_run_locally(self) -> bool:
        if self._is_enabled is None:
            self._is_enabled = are_quick_steps_enabled()
        return self._is_enabled and not self._must_end_task


def _is_current_task_queue(queue: str | None) -> bool:
    return queue == workflow.info().task_queue
