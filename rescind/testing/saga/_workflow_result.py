"""How a workflow under test has ended, and what its error says of what is left."""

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

from rescind.contract._errors import deepest
from rescind.contract._models import Grade
from rescind.protocol._report import Outcome, SagaReport
from rescind.protocol._system_workflows import UndoSagaOrder
from rescind.recovery._undo_workflow import start_undo
from rescind.saga._saga import QUERY

_WITHOUT_WORDS: dict[type[BaseException], WorkflowExecutionStatus] = {
    CancelledError: WorkflowExecutionStatus.CANCELED,
    TerminatedError: WorkflowExecutionStatus.TERMINATED,
    TimeoutError: WorkflowExecutionStatus.TIMED_OUT,
}


@dataclass(frozen=True, slots=True)
class End:
    """How a workflow has ended; RUNNING is one that has not.

    Attributes:
        status: Temporal's status of it.
        error: Its error's words.
        report: What Rescind tells of the saga; None where it has told nothing.
        regretted: Whether it was undone after its success.
    """

    status: WorkflowExecutionStatus
    error: str = ""
    report: SagaReport | None = None
    regretted: bool = False

    @property
    def is_undone(self) -> bool:
        """Whether the workflow has taken its saga back, however it has ended."""
        undone = (Outcome.UNDONE, Outcome.CANCELED, Outcome.INCOMPLETE)
        return self.report is not None and self.report.outcome in undone

    @property
    def left(self) -> tuple[str, ...]:
        """The steps of which the report says that something is left, or perhaps."""
        if self.report is None:
            return ()
        differs = (Grade.EQUIVALENT, Grade.RESIDUE)
        residue = [
            each for each in self.report.steps if each.restoration and each.restoration.grade in differs
        ]
        return tuple(each.step.removesuffix("#1") for each in [*self.report.left, *residue])

    @property
    def beside(self) -> tuple[str, ...]:
        """The activities and workflows of which the report says that they ran and have no undo."""
        return tuple(self.report.beside) if self.report else ()

    @property
    def is_from_outside(self) -> bool:
        """Whether the workflow's own code could not clean up."""
        return self.status in (WorkflowExecutionStatus.TERMINATED, WorkflowExecutionStatus.TIMED_OUT)

    @property
    def words(self) -> str:
        """The status and the error."""
        return f"{self.status.name}: {self.error}" if self.error else self.status.name

    def then(self, undo: End, *, regretted: bool) -> End:
        """The same once another workflow has undone it."""
        went_well = undo.status is WorkflowExecutionStatus.COMPLETED
        return End(self.status, "" if went_well else f"its undo {undo.words}", undo.report, regretted)

    def names(self, steps: tuple[str, ...]) -> bool:
        """Whether the report names one of these steps; where none is known, whether it names any."""
        if not steps:
            return bool(self.left or self.beside)
        known = [each.removeprefix("undo of ") for each in steps]
        names = {name.partition("#")[0] for step in known for name in step.split("/")}
        return bool(names & set(self.beside)) or any(
            f"{step}/".startswith(f"{each}/") for step in known for each in self.left
        )


async def end_of(handle: WorkflowHandle[Any, Any], seconds: float) -> End:
    """Wait for the end of a workflow, for so long."""
    try:
        async with asyncio.timeout(seconds):
            result = await handle.result()
    except builtins.TimeoutError:
        return End(WorkflowExecutionStatus.RUNNING)
    except WorkflowFailureError as failed:
        cause = failed.cause
        if status := _WITHOUT_WORDS.get(type(cause)):
            return End(status)
        if isinstance(cause, ApplicationError):
            told = _report(next(iter(cause.details), None))
            return End(WorkflowExecutionStatus.FAILED, cause.message, told)
        return End(WorkflowExecutionStatus.FAILED, deepest(cause))
    return End(WorkflowExecutionStatus.COMPLETED, report=_report(result))


async def with_report(end: End, handle: WorkflowHandle[Any, Any]) -> End:
    """The same with what the workflow, which has ended, tells of its saga; its error may say nothing of it."""
    if end.report is not None or end.status is WorkflowExecutionStatus.RUNNING:
        return end
    with suppress(WorkflowQueryFailedError, RPCError):
        return replace(end, report=await handle.query(QUERY, result_type=SagaReport))
    return end


async def taken_back(
    client: Client, handle: WorkflowHandle[Any, Any], queue: str, *, committed: bool
) -> WorkflowHandle[object, SagaReport]:
    """Start the undo of a saga whose workflow has ended; the sweeper would do so within a minute."""
    saga = f"{handle.id}/{handle.first_execution_run_id}"
    order = UndoSagaOrder(
        saga=saga, who="check_saga", why="tried by a test", committed=committed, task_queue=queue
    )
    return await start_undo(client, order, join=True)


def _report(said: object) -> SagaReport | None:
    try:
        return SagaReport.model_validate(said)
    except ValidationError:
        return None
