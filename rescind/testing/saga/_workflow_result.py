"""Waits for the workflow under test and extracts its saga report."""

from __future__ import annotations

import asyncio
import builtins
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from pydantic import ValidationError
from temporalio.client import (
    Client,
    WorkflowExecutionStatus,
    WorkflowFailureError,
    WorkflowHandle,
    WorkflowQueryFailedError,
)
from temporalio.exceptions import (
    ApplicationError,
    CancelledError,
    TerminatedError,
    TimeoutError,  # noqa: A004  (Temporal's own name)
)
from temporalio.service import RPCError

from rescind.contract._errors import get_cause_message
from rescind.contract._models import Grade
from rescind.protocol._report import Outcome, SagaReport
from rescind.protocol._system_workflows import UndoSagaInput
from rescind.recovery._undo_workflow import start_undo
from rescind.saga._saga import QUERY

_STATUS_BY_ERROR_TYPE: dict[type[BaseException], WorkflowExecutionStatus] = {
    CancelledError: WorkflowExecutionStatus.CANCELED,
    TerminatedError: WorkflowExecutionStatus.TERMINATED,
    TimeoutError: WorkflowExecutionStatus.TIMED_OUT,
}


@dataclass(frozen=True, slots=True)
class WorkflowOutcome:
    """A workflow's final status, error message and saga report. `RUNNING` means that the wait timed out."""

    status: WorkflowExecutionStatus
    error: str = ""
    report: SagaReport | None = None
    undone_after_commit: bool = False

    @property
    def is_undone(self) -> bool:
        """Whether the saga was unwound, regardless of the workflow's status."""
        undone = (Outcome.UNDONE, Outcome.CANCELED, Outcome.INCOMPLETE)
        return self.report is not None and self.report.outcome in undone

    @property
    def remaining_steps(self) -> tuple[str, ...]:
        """The steps whose effects may remain, according to the report."""
        if self.report is None:
            return ()
        inexact = (Grade.EQUIVALENT, Grade.RESIDUE)
        residue = [
            item for item in self.report.steps if item.restoration and item.restoration.grade in inexact
        ]
        return tuple(item.step.removesuffix("#1") for item in [*self.report.left, *residue])

    @property
    def untracked_calls(self) -> tuple[str, ...]:
        """The activities and child workflows that ran without an undo, according to the report."""
        return tuple(self.report.beside) if self.report else ()

    @property
    def is_force_closed(self) -> bool:
        """Whether the workflow was closed without a chance to clean up."""
        return self.status in (WorkflowExecutionStatus.TERMINATED, WorkflowExecutionStatus.TIMED_OUT)

    @property
    def summary(self) -> str:
        """The status and the error."""
        return f"{self.status.name}: {self.error}" if self.error else self.status.name

    def with_undo_outcome(self, undo: WorkflowOutcome, *, undone_after_commit: bool) -> WorkflowOutcome:
        """Combine this outcome with that of the undo workflow."""
        succeeded = undo.status is WorkflowExecutionStatus.COMPLETED
        undo_error = "" if succeeded else f"undo workflow {undo.summary}"
        return WorkflowOutcome(self.status, undo_error, undo.report, undone_after_commit)

    def reports_any_step(self, steps: tuple[str, ...]) -> bool:
        """Return whether the report mentions one of these steps, or any step if `steps` is empty."""
        if not steps:
            return bool(self.remaining_steps or self.untracked_calls)
        base_names = [item.removeprefix("undo of ") for item in steps]  # added by `_format_step_name`
        names = {name.partition("#")[0] for step in base_names for name in step.split("/")}
        return bool(names & set(self.untracked_calls)) or any(
            f"{step}/".startswith(f"{item}/") for step in base_names for item in self.remaining_steps
        )


async def wait_for_outcome(handle: WorkflowHandle[Any, Any], seconds: float) -> WorkflowOutcome:
    """Wait up to `seconds` for the workflow to close."""
    try:
        async with asyncio.timeout(seconds):
            result = await handle.result()
    except builtins.TimeoutError:
        return WorkflowOutcome(WorkflowExecutionStatus.RUNNING)
    except WorkflowFailureError as failed:
        cause = failed.cause
        if status := _STATUS_BY_ERROR_TYPE.get(type(cause)):
            return WorkflowOutcome(status)
        if isinstance(cause, ApplicationError):
            report = _parse_report(next(iter(cause.details), None))
            return WorkflowOutcome(WorkflowExecutionStatus.FAILED, cause.message, report)
        return WorkflowOutcome(WorkflowExecutionStatus.FAILED, get_cause_message(cause))
    return WorkflowOutcome(WorkflowExecutionStatus.COMPLETED, report=_parse_report(result))


async def attach_saga_report(end: WorkflowOutcome, handle: WorkflowHandle[Any, Any]) -> WorkflowOutcome:
    """Query a closed workflow for its saga report if its result or error had none."""
    if end.report is not None or end.status is WorkflowExecutionStatus.RUNNING:
        return end
    with suppress(WorkflowQueryFailedError, RPCError):
        return replace(end, report=await handle.query(QUERY, result_type=SagaReport))
    return end


async def start_saga_undo(
    client: Client, handle: WorkflowHandle[Any, Any], queue: str, *, committed: bool
) -> WorkflowHandle[object, SagaReport]:
    """Start undoing a closed workflow's saga, instead of waiting up to a minute for the sweeper."""
    saga = f"{handle.id}/{handle.first_execution_run_id}"
    params = UndoSagaInput(
        saga=saga, who="check_saga", why="fault injection test", committed=committed, task_queue=queue
    )
    return await start_undo(client, params, join=True)


def _parse_report(value: object) -> SagaReport | None:
    try:
        return SagaReport.model_validate(value)
    except ValidationError:
        return None
