"""The control: a plain list of compensations on Temporal, without precautions. It shows that the faults do harm."""

from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.client import WorkflowFailureError
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError, TerminatedError

from benchmarks.undo import vendor
from benchmarks.undo.contestant import CALL_TIMEOUT_SECONDS, INITIAL_RETRY_SECONDS, MAX_ATTEMPTS
from benchmarks.undo.contestants._temporal import Handle, TemporalContestant
from benchmarks.undo.scoring import ReportedOutcome
from benchmarks.undo.steps import Job, Step, Values

ACTIVITY_OPTIONS: dict[str, Any] = {
    "start_to_close_timeout": timedelta(seconds=CALL_TIMEOUT_SECONDS + 1),
    "retry_policy": RetryPolicy(
        initial_interval=timedelta(seconds=INITIAL_RETRY_SECONDS), maximum_attempts=MAX_ATTEMPTS
    ),
}


@activity.defn
def do(step: Step) -> tuple[str, Values]:
    """Apply the step and return the record ID and the previous values."""
    before = vendor.read_before_image(step)
    try:
        return vendor.apply_step(step, ""), before
    except vendor.Refused as refused:
        raise ApplicationError(str(refused), non_retryable=True) from refused


@activity.defn
def undo(step: Step, record_id: str, before: Values) -> None:
    """Reverse the step unconditionally."""
    record = vendor.build_url(step, record_id)
    match step.offer.back:
        case "delete":
            vendor.send_request("DELETE", record)
        case "cancel":
            vendor.send_request("POST", f"{record}/cancel")
        case "change":
            vendor.send_request("PATCH", record, before)
        case _:
            vendor.send_request("POST", f"{record}/entries", {name: -int(n) for name, n in step.what.items()})


@workflow.defn
class DoAll:
    """Applies all steps, or undoes the completed ones."""

    @workflow.run
    async def run(self, job: Job) -> None:
        """Run the steps sequentially."""
        undos: list[list[Any]] = []
        try:
            for step in job.steps:
                record_id, before = await workflow.execute_activity(do, step, **ACTIVITY_OPTIONS)
                if step.offer.back != "never":
                    undos.append([step, record_id, before])
        except ActivityError:
            for arguments in reversed(undos):
                await workflow.execute_activity(undo, args=arguments, **ACTIVITY_OPTIONS)
            raise


class Saga(TemporalContestant):
    """The control."""

    title = "Control"
    workflows = (DoAll,)
    activities = (do, undo)

    async def ended(self, handle: Handle) -> ReportedOutcome:
        """Treat a failed workflow as undone, unless a compensation failed or the workflow was terminated."""
        try:
            await handle.result()
        except WorkflowFailureError as failed:
            error = failed.cause
            is_undo = isinstance(error, ActivityError) and error.activity_type == "undo"
            return ReportedOutcome(
                is_interrupted=is_undo or isinstance(error, TerminatedError), message=str(error)
            )
        return ReportedOutcome(is_done=True)
