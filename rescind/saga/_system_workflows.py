"""Starts `rescind.UndoSaga` for long unwinds and `rescind.Reconcile` for steps that need an operator."""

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
"""A terminated undo workflow is restarted and resumes where it stopped."""

_BEFORE_ANOTHER = timedelta(seconds=10)

_NOT_UNDONE = (
    "the undo workflow was stopped externally; wait for the sweeper to restart it, or run `rescind undo`"
)

_LONGEST_BEFORE = 900
"""The limit before IDs had to fit Temporal's SQL stores."""


def _id_of(make_id: Callable[[str, int], str], saga: str) -> str:
    """Return a system workflow's ID, keeping the longer legacy ID when replaying a run that used it."""
    legacy_id, short_id = make_id(saga, _LONGEST_BEFORE), make_id(saga, LONGEST_ID)
    return short_id if short_id == legacy_id or workflow.patched(SHORT_IDS) else legacy_id


async def undo_elsewhere(context: Stack, error: BaseException) -> None:
    """Delegate the unwind to `rescind.UndoSaga`, which pages through the ledger in this workflow's epoch.

    The child's report replaces the step records. Without a report, every applied step counts as outstanding.

    Raises:
        SagaTakenOver: This run no longer owns the saga.
    """
    context.show(f"being undone by the workflow {_id_of(undo_id, context.saga)}")
    for attempt in range(1, _TRIES + 1):
        report = await _undone_by_child(context, error)
        if report is not None:
            _take_in(context, report)
            return
        if attempt < _TRIES:
            await workflow.sleep(_BEFORE_ANOTHER)
    _take_as_standing(context)


async def _undone_by_child(context: Stack, error: BaseException) -> SagaReport | None:
    """Run the undo workflow and return its report, or None if it ends without one."""
    params = UndoSagaOrder(
        saga=context.saga,
        who="the saga's own workflow",
        why=deepest(error)[:200],
        task_queue=context.task_queue,
        epoch=context.epoch,
    )
    try:
        child = await workflow.start_child_workflow(
            UNDO_SAGA,
            params,
            id=_id_of(undo_id, context.saga),
            task_queue=OPERATIONS_QUEUE,
            result_type=SagaReport,
            static_summary=short(in_markdown(f"undo the steps of {workflow.info().workflow_id}")),
        )
        report: SagaReport = await end_of(child)
    except WorkflowAlreadyStartedError:
        return None
    except ChildWorkflowError as failure:
        return _told_by(failure)
    return report


def _told_by(failure: ChildWorkflowError) -> SagaReport | None:
    cause = failure.cause
    if isinstance(cause, ApplicationError) and cause.type == TAKEN_OVER:
        raise SagaTakenOver(deepest(failure)) from failure
    if isinstance(cause, ApplicationError) and cause.type == "UndoIncomplete":
        return SagaReport.model_validate(cause.details[0])
    workflow.logger.error("the undo workflow ended without a report: %s", deepest(failure))
    return None


def _take_in(context: Stack, report: SagaReport) -> None:
    """Replace the records with the report's steps, keeping the summaries that this run already has."""
    by_step = {record.step: record for record in context.records}
    listed = {step.step for step in report.steps}
    unlisted = [record for record in context.records if record.step not in listed and record.state in _UNTOLD]
    context.records = [_record(by_step.get(step.step), step) for step in report.steps] + unlisted
    context.beyond = report.tally - counted(context.records)


def _record(record: Record | None, step: StepReport) -> Record:
    if record is None:
        record = Record(step=step.step, seq=(0,), tool=step.tool, summary=step.summary)
    record.state, record.changed, record.restoration = step.state, step.changed, step.restoration
    record.error = step.error or record.error
    return record


_UNTOLD = frozenset({RecordState.IN_DOUBT, RecordState.ABSENT})
"""States of steps that the ledger may not have: lost rows, and steps rejected before they started."""


def _take_as_standing(context: Stack) -> None:
    expected = context.handed_on().changes()
    for record in context.records:
        if record.step in expected:
            record.error = _NOT_UNDONE
    own = counted(context.records)
    context.beyond = Counts(steps=context.earlier.steps, standing=len(expected)) - Counts(
        standing=own.standing
    )


async def open_reconciliation(saga: str, *, task_queue: str | None, reference: str | None) -> None:
    """Start a saga's reconciliation from a workflow, or signal the running one to reload the ledger.

    This neither waits for the reconciliation nor fails the caller. If the start fails, the sweeper starts it later.

    Args:
        saga: The saga ID, `workflow_id/first_execution_run_id`.
        task_queue: The task queue that has the saga's tools, or None if unknown.
        reference: The saga's business reference.
    """
    params = ReconcileOrder(saga=saga, task_queue=task_queue, reference=reference)
    for _ in range(_TRIES):
        try:
            await workflow.start_child_workflow(
                RECONCILE,
                params,
                id=_id_of(reconciliation_id, saga),
                task_queue=OPERATIONS_QUEUE,
                parent_close_policy=ParentClosePolicy.ABANDON,
                cancellation_type=ChildWorkflowCancellationType.ABANDON,
                id_reuse_policy=WorkflowIDReusePolicy.ALLOW_DUPLICATE,
                static_summary=summary(params),
                static_details=details_of_reconciliation(saga),
            )
        except WorkflowAlreadyStartedError:
            if await _told_to_look(saga):
                return
        except FailureError as error:
            workflow.logger.error("could not start the reconciliation of %s: %s", saga, error)
            return
        else:
            return


async def _told_to_look(saga: str) -> bool:
    """Signal the running reconciliation. Return False if it has just closed."""
    try:
        await workflow.get_external_workflow_handle(_id_of(reconciliation_id, saga)).signal(LOOK_AGAIN)
    except FailureError:
        return False
    return True
