"""Runs a step's lookup and compensation on the task queue that ran the step, or escalates the step."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import datetime, timedelta
from typing import TypeVar

from temporalio import exceptions, workflow

from rescind.protocol._payloads import StepRef, StepResult, UndoSpec
from rescind.protocol._step_queue import CHECK_QUEUE_ACTIVITY, CHECK_TOOL_ACTIVITY, CheckQueueInput
from rescind.saga._start_activity import start_internal_activity

T = TypeVar("T")

STEP_ORIGINS_PATCH = "rescind-step-origins"
"""Guards the commands that follow from result fields which workflow code of earlier releases ignored."""

WORKER_WAIT = timedelta(minutes=1)
"""How long a recovery waits for a worker on another task queue. Long enough for a restart."""


def is_schedule_to_start_timeout(error: exceptions.ActivityError) -> bool:
    """Return whether an activity failed because no worker picked it up."""
    cause = error.cause
    return (
        isinstance(cause, exceptions.TimeoutError) and cause.type is exceptions.TimeoutType.SCHEDULE_TO_START
    )


class StepQueues:
    """Remembers the task queues that have no workers, so that only the first step on each one waits."""

    def __init__(self) -> None:
        self._unserved_since: dict[str | None, datetime] = {}

    def is_unserved(self, queue: str | None) -> bool:
        """Return whether the queue had no workers when it was last used."""
        return queue in self._unserved_since

    async def run_with_fallback(
        self, queue: str | None, start: Callable[[str | None, timedelta | None], Awaitable[T]]
    ) -> T:
        """Run an activity that calls no tool on `queue` or, if no worker starts it, on this workflow's queue.

        `start` receives the queue (None for this workflow's) and the schedule-to-start timeout.
        """
        if queue is not None and not self.is_unserved(queue):
            try:
                return await start(queue, WORKER_WAIT)
            except exceptions.ActivityError as error:
                if not is_schedule_to_start_timeout(error):
                    raise
                self._unserved_since[queue] = workflow.now() - WORKER_WAIT / 2
        return await start(None, None)

    def mark_served(self, queue: str | None) -> None:
        """Record that the queue has workers again."""
        self._unserved_since.pop(queue, None)

    async def run_or_escalate(
        self, step: StepRef, undo: UndoSpec, work: Callable[[UndoSpec], Awaitable[T]]
    ) -> T | StepResult:
        """Run `work`, which settles or undoes the step with the given spec and may be repeated.

        Returns:
            The result of `work`, or a `StepResult` if the step was escalated because `undo.queue` has no workers or
            they lack the tool.
        """
        queue, wait = undo.queue, WORKER_WAIT
        if queue is None or queue == workflow.info().task_queue:
            return await _run_with_current_spec(step, undo, work, None)
        while True:
            if escalated := await self._escalate_if_unserved(step, queue):
                return escalated
            try:
                return await _run_with_current_spec(step, undo, work, wait)
            except exceptions.ActivityError as error:
                if not is_schedule_to_start_timeout(error):
                    raise
            self._unserved_since[queue] = workflow.now() - wait / 2
            wait *= 2  # behind a backlog, the activity must eventually wait long enough to reach the front

    async def _escalate_if_unserved(self, step: StepRef, queue: str) -> StepResult | None:
        if not self.is_unserved(queue):
            return None
        params = CheckQueueInput(step=step, task_queue=queue, since=self._unserved_since[queue])
        check = await start_internal_activity(
            CHECK_QUEUE_ACTIVITY, params, None, f"check for workers on {queue}"
        )
        if check.escalated is None:
            self.mark_served(queue)
        return check.escalated


async def _run_with_current_spec(
    step: StepRef, undo: UndoSpec, work: Callable[[UndoSpec], Awaitable[T]], wait: timedelta | None
) -> T | StepResult:
    options = {"queue": undo.queue, "schedule_to_start": wait.total_seconds() if wait else None}
    # A deployment may have renamed or removed the stored activities.
    if undo.is_stored and workflow.patched(STEP_ORIGINS_PATCH):
        check = await start_internal_activity(
            CHECK_TOOL_ACTIVITY,
            step,
            None,
            f"find {step.tool}",
            queue=undo.queue,
            schedule_to_start_timeout=wait,
        )
        if check.escalated:
            return check.escalated
        undo = check.undo or undo
    return await work(undo.model_copy(update=options))
