"""A carefully hand-written Temporal saga.

It uses idempotency keys and bounded retries with a lookup before each attempt. Compensations are registered before
the call, since a call whose response is lost may have taken effect. The workflow's failure lists the steps that
could not be undone.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.client import WorkflowFailureError
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError, is_cancelled_exception

with workflow.unsafe.imports_passed_through():
    from benchmarks.undo import vendor
    from benchmarks.undo.contestant import CALL_TIMEOUT_SECONDS, INITIAL_RETRY_SECONDS, MAX_ATTEMPTS
    from benchmarks.undo.contestants._temporal import TemporalContestant
    from benchmarks.undo.scoring import ReportedOutcome
    from benchmarks.undo.steps import Step, Values


@dataclass(frozen=True)
class AttemptedStep:
    """The data needed to undo a step that may have been applied. `number` is the record ID, if known."""

    step: Step
    key: str
    before: Values
    number: str = ""


@activity.defn
def look(step: Step) -> Values:
    """Read the step's before-image."""
    return vendor.read_before_image(step)


@activity.defn
def do(call: AttemptedStep) -> str:
    """Apply the step and return the record ID."""
    try:
        return vendor.apply_step_once(call.step, call.key, call.before)
    except vendor.Refused as refused:
        raise ApplicationError(str(refused), type="Refused", non_retryable=True) from refused


@activity.defn
def undo(call: AttemptedStep) -> str:
    """Undo the step if it took effect, and return a description of any residue."""
    try:
        return vendor.undo_if_applied(call.step, call.key, call.before, call.number)
    except vendor.NON_RETRYABLE_ERRORS as error:
        raise ApplicationError(str(error), non_retryable=True) from error


def build_activity_options(count: int = MAX_ATTEMPTS) -> dict[str, Any]:
    """Return activity options that allow `count` attempts."""
    policy = RetryPolicy(initial_interval=timedelta(seconds=INITIAL_RETRY_SECONDS), maximum_attempts=count)
    return {
        "start_to_close_timeout": timedelta(seconds=CALL_TIMEOUT_SECONDS + 1),
        "retry_policy": policy,
        "cancellation_type": workflow.ActivityCancellationType.WAIT_CANCELLATION_COMPLETED,
    }


@workflow.defn
class DoTask:
    """Applies all steps, or undoes the attempted ones."""

    @workflow.run
    async def run(self, steps: list[Step]) -> None:
        """Run the steps sequentially."""
        undos: list[AttemptedStep] = []
        try:
            for index, step in enumerate(steps):
                before = await workflow.execute_activity(look, step, **build_activity_options())
                undos.append(AttemptedStep(step, f"{workflow.info().workflow_id}-{index}", before))
                attempts = MAX_ATTEMPTS if vendor.can_retry(step) else 1
                record_id = await workflow.execute_activity(do, undos[-1], **build_activity_options(attempts))
                undos[-1] = replace(undos[-1], number=record_id)
        except BaseException as error:
            if not (isinstance(error, ActivityError) or is_cancelled_exception(error)):
                raise
            if getattr(error.__cause__, "type", "") == "Refused":
                undos.pop()  # a rejected call has no effect
            residue, stuck = await asyncio.shield(asyncio.create_task(self.undo(undos)))
            raise ApplicationError("undone, except for these steps", residue, stuck) from error

    async def undo(self, undos: list[AttemptedStep]) -> tuple[list[int], dict[int, str]]:
        """Undo in reverse order. Return the steps with residue and the errors of the stuck steps."""
        residue, stuck = list[int](), dict[int, str]()
        for index, call in reversed([*enumerate(undos)]):
            try:
                if await workflow.execute_activity(undo, call, **build_activity_options()):
                    residue.append(index)
            except ActivityError as error:
                stuck[index] = str(error.__cause__)
        return residue, stuck


class Saga(TemporalContestant):
    """The careful Temporal contestant."""

    title = "Temporal, by hand with care"
    page = "https://docs.temporal.io/design-patterns/saga-pattern"
    workflow = DoTask
    activities = (look, do, undo)

    async def ended(self, name: str) -> ReportedOutcome:
        """Read the outcome from the workflow's failure details."""
        try:
            await self.get_handle(name).result()
        except WorkflowFailureError as failed:
            if not isinstance(failed.cause, ApplicationError) or not failed.cause.details:
                return ReportedOutcome(is_interrupted=True, message=str(failed.cause))
            residue, stuck = failed.cause.details
            return ReportedOutcome(
                residue_steps=frozenset(residue),
                escalated_steps=frozenset(map(int, stuck)),
                message=str(stuck),
            )
        return ReportedOutcome(is_done=True)
