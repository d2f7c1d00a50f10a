"""A long unwinding: another workflow takes it back page by page, while the saga's own workflow waits for it."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta

from temporalio import workflow
from temporalio.common import WorkflowIDReusePolicy
from temporalio.exceptions import (
    ApplicationError,
    ChildWorkflowError,
    FailureError,
    WorkflowAlreadyStartedError,
)
from temporalio.workflow import ChildWorkflowCancellationType, ParentClosePolicy

from rescind.contract._errors import SagaTakenOver, deepest
from rescind.protocol._activity_spec import short
from rescind.protocol._formatting import in_markdown
from rescind.protocol._keys import LONGEST_ID
from rescind.protocol._report import SagaReport, StepReport, counted
from rescind.protocol._saga_activities import TAKEN_OVER
from rescind.protocol._states import RecordState
from rescind.protocol._step_record import Counts, Record
from rescind.protocol._system_workflows import (
    LOOK_AGAIN,
    OPERATIONS_QUEUE,
    RECONCILE,
    UNDO_SAGA,
    ReconcileOrder,
    UndoSagaOrder,
    details_of_reconciliation,
    reconciliation_id,
    summary,
    undo_id,
)
from rescind.saga._child import end_of
from rescind.saga._start_activity import SHORT_IDS
from rescind.saga._state import Stack

_TRIES = 3
"""How often the other workflow is started, where somebody has ended it; each goes on where the last one was."""


_BEFORE_ANOTHER = timedelta(seconds=10)


_NOT_UNDONE = (
    "the workflow that undoes it was ended from outside; the sweeper starts it again, or `starter.py undo`"
)


_LONGEST_BEFORE = 900
"""Bytes that these ids had at most before they had to fit Temporal's SQL stores."""


def _id_of(operation: Callable[[str, int], str], saga: str) -> str:
    """The id of another workflow for a saga; a run that has used a longer one goes on with that."""
    before, fitting = operation(saga, _LONGEST_BEFORE), operation(saga, LONGEST_ID)
    return fitting if fitting == before or workflow.patched(SHORT_IDS) else before


async def undo_elsewhere(stack: Stack, error: BaseException) -> None:
    """Have everything that stands undone by `rescind.UndoSaga`, a child workflow that continues as new.

    It works in this workflow's epoch and on the ledger alone. Afterwards the stack has the records that are worth
    listing, and the counts of all others; where it could not be done, everything counts as standing.

    Raises:
        SagaTakenOver: Somebody else undoes this saga now.
    """
    stack.show(f"being undone by the workflow {_id_of(undo_id, stack.saga)}")
    for tried in range(1, _TRIES + 1):
        report = await _undone_by_child(stack, error)
        if report is not None:
            _take_in(stack, report)
            return
        if tried < _TRIES:
            await workflow.sleep(_BEFORE_ANOTHER)
    _take_as_standing(stack)


async def _undone_by_child(stack: Stack, error: BaseException) -> SagaReport | None:
    """The report of what was undone, or None where the child has ended without one."""
    order = UndoSagaOrder(
        saga=stack.saga,
        who="the saga's own workflow",
        why=deepest(error)[:200],
        task_queue=stack.task_queue,
        epoch=stack.epoch,
    )
    try:
        child = await workflow.start_child_workflow(
            UNDO_SAGA,
            order,
            id=_id_of(undo_id, stack.saga),
            task_queue=OPERATIONS_QUEUE,
            result_type=SagaReport,
            static_summary=short(
                in_markdown(f"take back what {workflow.info().workflow_id} did, last first")
            ),
        )
        done: SagaReport = await end_of(child)
    except WorkflowAlreadyStartedError:
        return None
    except ChildWorkflowError as failed:
        return _told_by(failed)
    return done


def _told_by(failed: ChildWorkflowError) -> SagaReport | None:
    cause = failed.cause
    if isinstance(cause, ApplicationError) and cause.type == TAKEN_OVER:
        raise SagaTakenOver(deepest(failed)) from failed
    if isinstance(cause, ApplicationError) and cause.type == "UndoIncomplete":
        return SagaReport.model_validate(cause.details[0])
    workflow.logger.error("the undo in another workflow has ended without a report: %s", deepest(failed))
    return None


def _take_in(stack: Stack, report: SagaReport) -> None:
    """Make the report's steps the stack's records; those that this run has words for keep them."""
    known = {record.step: record for record in stack.records}
    told = {step.step for step in report.steps}
    not_told = [record for record in stack.records if record.step not in told and record.state in _UNTOLD]
    stack.records = [_record(known.get(step.step), step) for step in report.steps] + not_told
    stack.beyond = report.tally - counted(stack.records)


def _record(record: Record | None, step: StepReport) -> Record:
    if record is None:
        record = Record(step=step.step, seq=(0,), tool=step.tool, summary=step.summary)
    record.state, record.changed, record.restoration = step.state, step.changed, step.restoration
    record.error = step.error or record.error
    return record


_UNTOLD = frozenset({RecordState.IN_DOUBT, RecordState.ABSENT})
"""What this run alone may know: a step that the ledger has lost, and one that was refused before it was begun."""


def _take_as_standing(stack: Stack) -> None:
    """Nobody has said what was undone; whatever this workflow knows to stand may still do so."""
    expected = stack.handed_on().changes()
    for record in stack.records:
        if record.step in expected:
            record.error = _NOT_UNDONE
    own = counted(stack.records)
    stack.beyond = Counts(steps=stack.earlier.steps, standing=len(expected)) - Counts(standing=own.standing)


async def open_reconciliation(saga: str, *, task_queue: str | None, reference: str | None) -> None:
    """Open a saga's reconciliation from a workflow, or tell the open one to look again.

    It does not wait for its end, and never fails its caller: what is not opened here, the sweeper opens.

    Args:
        saga: Workflow id and first run id, joined by '/'.
        task_queue: The queue of the workers that know the saga's tools; None where that is not known.
        reference: What the business calls the case.
    """
    order = ReconcileOrder(saga=saga, task_queue=task_queue, reference=reference)
    for _ in range(_TRIES):
        try:
            await workflow.start_child_workflow(
                RECONCILE,
                order,
                id=_id_of(reconciliation_id, saga),
                task_queue=OPERATIONS_QUEUE,
                parent_close_policy=ParentClosePolicy.ABANDON,
                cancellation_type=ChildWorkflowCancellationType.ABANDON,
                id_reuse_policy=WorkflowIDReusePolicy.ALLOW_DUPLICATE,
                static_summary=summary(order),
                static_details=details_of_reconciliation(saga),
            )
        except WorkflowAlreadyStartedError:
            if await _told_to_look(saga):
                return
        except FailureError as error:
            workflow.logger.error("the reconciliation of %s was not opened: %s", saga, error)
            return
        else:
            return


async def _told_to_look(saga: str) -> bool:
    """Whether the open reconciliation has heard; one that has just ended has not."""
    try:
        await workflow.get_external_workflow_handle(_id_of(reconciliation_id, saga)).signal(LOOK_AGAIN)
    except FailureError:
        return False
    return True
