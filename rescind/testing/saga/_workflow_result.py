"""Waits for the workflow under test."""

import builtins
from dataclasses import dataclass
from typing import Any

from temporalio.api.failure.v1 import Failure
from temporalio.client import Client, WorkflowExecutionStatus, WorkflowFailureError, WorkflowHandle
from temporalio.exceptions import (
    ApplicationError,
    CancelledError,
    TerminatedError,
    TimeoutError,  # noqa: A004  (Temporal's own name)
)

from rescind._core.contract._errors import get_cause_message
from rescind.evidence._exception_utils import iter_causes
from rescind.testing.saga._patience import Patience

_STATUS_BY_ERROR_TYPE: dict[type[BaseException], WorkflowExecutionStatus] = {
    CancelledError: WorkflowExecutionStatus.CANCELED,
    TerminatedError: WorkflowExecutionStatus.TERMINATED,
    TimeoutError: WorkflowExecutionStatus.TIMED_OUT,
}


@dataclass(frozen=True, slots=True)
class WorkflowOutcome:
    """A workflow's final status and error message. `RUNNING` means that the wait timed out."""

    status: WorkflowExecutionStatus
    error: str = ""

    @property
    def summary(self) -> str:
        """The status and the error."""
        return f"{self.status.name}: {self.error}" if self.error else self.status.name


async def wait_for_outcome(handle: WorkflowHandle[Any, Any], patience: Patience) -> WorkflowOutcome:
    """Wait for the workflow to close."""
    try:
        async with patience.limit():
            await handle.result()
    except builtins.TimeoutError:
        return WorkflowOutcome(WorkflowExecutionStatus.RUNNING)
    except WorkflowFailureError as failed:
        cause = failed.cause
        if status := _STATUS_BY_ERROR_TYPE.get(type(cause)):
            return WorkflowOutcome(status)
        message = cause.message if isinstance(cause, ApplicationError) else get_cause_message(cause)
        return WorkflowOutcome(WorkflowExecutionStatus.FAILED, message)
    return WorkflowOutcome(WorkflowExecutionStatus.COMPLETED)


async def explain_hung_run(client: Client, handle: WorkflowHandle[Any, Any]) -> WorkflowOutcome:
    """Return the outcome of a run that has not closed, with the error of its workflow task if that keeps failing."""
    failure: Failure | None = None
    async for event in handle.fetch_history_events():
        if event.HasField("workflow_task_failed_event_attributes"):
            failure = event.workflow_task_failed_event_attributes.failure
        elif event.HasField("workflow_task_completed_event_attributes"):
            failure = None
    if failure is None or not failure.message:
        return WorkflowOutcome(WorkflowExecutionStatus.RUNNING)
    error = await client.data_converter.decode_failure(failure)
    causes = ", caused by ".join(map(str, iter_causes(error)))
    return WorkflowOutcome(WorkflowExecutionStatus.RUNNING, f"its workflow task fails with {causes}")
