"""Waits for the workflow under test."""

import builtins
from dataclasses import dataclass
from typing import Any

from temporalio.client import WorkflowExecutionStatus, WorkflowFailureError, WorkflowHandle
from temporalio.exceptions import (
    ApplicationError,
    CancelledError,
    TerminatedError,
    TimeoutError,  # noqa: A004  (Temporal's own name)
)

from rescind._core.contract._errors import get_cause_message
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
