"""A hand-written saga on Temporal.

The saga is a child workflow whose ID names the resource, so Temporal runs one at a time. If the parent is terminated,
its parent close policy cancels the child, which rolls back. Idempotency keys contain the run ID, because workflow IDs
are reused.
"""

import asyncio
from contextlib import suppress
from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.client import WorkflowFailureError
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, WorkflowAlreadyStartedError

from benchmarks.undo import vendor
from benchmarks.undo.contestant import (
    CALL_TIMEOUT_SECONDS,
    IN_FLIGHT_SECONDS,
    INITIAL_RETRY_SECONDS,
    MAX_ATTEMPTS,
)
from benchmarks.undo.contestants._temporal import Handle, TemporalContestant
from benchmarks.undo.contestants.by_hand import (
    FINAL_ERRORS,
    Call,
    Rollback,
    apply_once,
    count_attempts,
    undo_if_applied,
)
from benchmarks.undo.scoring import ReportedOutcome
from benchmarks.undo.steps import Job, Step, Values

do, undo = activity.defn(apply_once), activity.defn(undo_if_applied)


@activity.defn
def look(step: Step) -> Values:
    """Read the step's before-image."""
    return vendor.read_before_image(step)


async def run_activity(function: Any, argument: object, attempts: int = MAX_ATTEMPTS) -> Any:
    """Run an activity. Its timeout also covers a late effect of a call whose worker died."""
    return await workflow.execute_activity(
        function,
        argument,
        start_to_close_timeout=timedelta(seconds=CALL_TIMEOUT_SECONDS + IN_FLIGHT_SECONDS + 1),
        cancellation_type=workflow.ActivityCancellationType.WAIT_CANCELLATION_COMPLETED,
        retry_policy=RetryPolicy(
            initial_interval=timedelta(seconds=INITIAL_RETRY_SECONDS),
            maximum_attempts=attempts,
            non_retryable_error_types=[error.__name__ for error in FINAL_ERRORS],
        ),
    )


@workflow.defn
class RunJob:
    """Runs the saga once its resource is free."""

    @workflow.run
    async def run(self, job: Job) -> Rollback | None:
        """Return the saga's result."""
        # for termination
        policy = workflow.ParentClosePolicy.REQUEST_CANCEL
        while True:
            with suppress(WorkflowAlreadyStartedError):
                return await workflow.execute_child_workflow(
                    ApplySteps.run, job, id=job.resource, parent_close_policy=policy
                )
            await workflow.sleep(1)


@workflow.defn
class ApplySteps:
    """The saga."""

    @workflow.run
    async def run(self, job: Job) -> Rollback | None:
        """Apply all steps and return None, or undo the attempted ones."""
        calls = list[Call]()
        try:
            for index, step in enumerate(job.steps):
                before: Values = await run_activity(look, step) if step.verb == "change" else {}
                calls.append(Call(step, f"{workflow.info().run_id}-{index}", before))
                calls[-1].record_id = await run_activity(do, calls[-1], count_attempts(step))
                if workflow.cancellation_reason() is not None:  # dropped if the activity succeeded anyway
                    break
            else:
                return None
        except (ActivityError, asyncio.CancelledError) as error:
            if getattr(error.__cause__, "type", "") == "Refused":
                calls.pop()
        rollback = asyncio.create_task(undo_calls(calls))
        while not rollback.done():
            with suppress(asyncio.CancelledError):
                await asyncio.shield(rollback)
        return rollback.result()


async def undo_calls(calls: list[Call]) -> Rollback:
    """Undo in reverse order, continuing after a failure."""
    rollback = Rollback([], [])
    for index, call in reversed([*enumerate(calls)]):
        try:
            if await run_activity(undo, call):
                rollback.residue.append(index)
        except ActivityError:
            rollback.stuck.append(index)
    return rollback


class Saga(TemporalContestant):
    """The hand-written Temporal contestant."""

    title = "Temporal"
    workflows = (RunJob, ApplySteps)
    activities = (look, do, undo)

    async def ended(self, handle: Handle) -> ReportedOutcome:
        """Return the workflow's result, or its child's if it was terminated."""
        try:
            result = await handle.result()
        except WorkflowFailureError:
            events = (await handle.fetch_history()).events
            children = (
                e.child_workflow_execution_started_event_attributes.workflow_execution for e in events
            )
            child = next(child for child in children if child.run_id)
            result = await self.client.get_workflow_handle(child.workflow_id, run_id=child.run_id).result()
        return ReportedOutcome.from_rollback(result)
