"""Decides when quick steps run as local activities.

Temporal records local activity results only when the workflow task completes. If the worker dies first, the task is
retried from its start, and the ledger returns the stored result of each successful step. A failed step could end
differently on that retry, so the task must complete before anything depends on a failure. Scheduling a regular activity
completes it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from datetime import timedelta
from weakref import WeakKeyDictionary

from pydantic_core import to_json
from temporalio import workflow
from temporalio.exceptions import ActivityError, ApplicationError, CancelledError, RetryState

from rescind.contract._catalogue import AnyTool
from rescind.contract._tool import MAX_QUICK_TIMEOUT
from rescind.protocol._activity_spec import ResultT
from rescind.protocol._payloads import StepResult, UndoSpec
from rescind.saga._concurrency import raise_if_evicted
from rescind.saga._start_activity import make_activity_error

QUICK_STEPS_EXTERN_FUNCTION = "rescind_quick_here"
"""Registered by workers that run quick steps as local activities."""

WORKFLOW_CACHE_EXTERN_FUNCTION = "rescind_has_cache"
"""Registered by workers with a workflow cache, without which the SDK can drop a local activity."""

_QUICK_STEPS_PATCH = "rescind-quick-steps"

_MAX_LOCAL_ACTIVITIES_PER_TASK = 200
"""Bounds how many local activities run again after a worker crash."""

_MAX_LOCAL_RESULT_BYTES = 1_000_000
"""The server terminates a workflow if one workflow task exceeds 4 MiB."""

_MAX_WORKFLOW_TASK_SECONDS = 1.0
"""Cancellations, signals and timers are delayed until the workflow task ends."""

_is_enabled_by_run: WeakKeyDictionary[asyncio.AbstractEventLoop, bool] = WeakKeyDictionary()


def are_quick_steps_enabled() -> bool:
    """Return whether this run uses quick steps. One marker records that, so all of its sagas must agree."""
    run = asyncio.get_running_loop()
    if run not in _is_enabled_by_run:
        requested = (
            QUICK_STEPS_EXTERN_FUNCTION in workflow.extern_functions() or workflow.unsafe.is_replaying()
        )
        _is_enabled_by_run[run] = requested and workflow.patched(_QUICK_STEPS_PATCH)
    return _is_enabled_by_run[run]


class LocalActivityPolicy:
    """Tracks which activities may run locally and when the current workflow task must end."""

    def __init__(self) -> None:
        self.was_used = False
        self._is_enabled: bool | None = None
        self._activity_count = self._bytes = 0
        self._seconds = 0.0
        self._must_end_task = False
        self._end_task_lock = asyncio.Lock()

    def should_run_locally(self, tool: AnyTool) -> bool:
        """Return whether the tool's next step should run as a local activity."""
        return tool.quick and tool.timeout <= MAX_QUICK_TIMEOUT and self._can_run_locally()

    def should_undo_locally(self, reversal: UndoSpec, queue: str | None) -> bool:
        """Return whether an undo should run locally, which requires it to be on the workflow's task queue."""
        return reversal.quick and _is_current_task_queue(reversal.queue or queue) and self._can_run_locally()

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
        return is_wanted and workflow.patched("rescind-local-report")

    def require_regular_activity(self) -> None:
        """Make the next activity a regular one, because its effect would break a retry of this workflow task."""
        self._must_end_task = self._activity_count > 0 or (
            self.was_used and workflow.patched("rescind-records-before-quick-undo")
        )

    async def yield_workflow_task(self, *, force: bool) -> None:
        """End the workflow task if it has run long, or if forced, to receive any cancellation before the next step."""
        async with self._end_task_lock:  # concurrent steps share one timer
            if self._activity_count and (force or self._seconds > _MAX_WORKFLOW_TASK_SECONDS):
                await self._end_workflow_task()

    async def end_task_if_required(self) -> None:
        """End the workflow task if its results must be in the history before the saga proceeds."""
        if self._must_end_task:
            await self._end_workflow_task()

    async def _end_workflow_task(self) -> None:
        await workflow.sleep(timedelta(milliseconds=1), summary="record local activity results")
        self.reset_task_counters()

    def reset_task_counters(self) -> None:
        """Reset the counters after a regular activity or timer, which proves that earlier results are recorded."""
        self._activity_count = self._bytes = 0
        self._seconds = 0.0
        self._must_end_task = False

    async def await_activity(self, handle: Awaitable[ResultT], *, name: str, local: bool) -> ResultT:
        """Await a local or regular activity. Either kind fails with an `ActivityError`."""
        if local:
            return await self._await_local_activity(handle, name)
        try:
            result = await handle
        except ActivityError:
            self.reset_task_counters()
            raise
        self.reset_task_counters()
        return result

    async def _await_local_activity(self, handle: Awaitable[ResultT], name: str) -> ResultT:
        self._activity_count += 1
        self.was_used = True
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
        self._bytes += len(to_json(result))
        self._seconds += result.seconds if isinstance(result, StepResult) else 0
        self._must_end_task |= (
            self._activity_count >= _MAX_LOCAL_ACTIVITIES_PER_TASK or self._bytes >= _MAX_LOCAL_RESULT_BYTES
        )
        return result

    def _can_run_locally(self) -> bool:
        if self._is_enabled is None:
            self._is_enabled = are_quick_steps_enabled()
        return self._is_enabled and not self._must_end_task


def _is_current_task_queue(queue: str | None) -> bool:
    return queue == workflow.info().task_queue
