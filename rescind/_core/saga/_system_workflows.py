"""Starts `rescind.UndoSaga` for long unwinds and `rescind.Reconcile` for steps that need an operator."""

from collections.abc import Callable

from temporalio import workflow
from temporalio.common import WorkflowIDReusePolicy
from temporalio.exceptions import (
    ApplicationError,
    ChildWorkflowError,
    FailureError,
    WorkflowAlreadyStartedError,
)
from temporalio.workflow import ChildWorkflowCancellationType, ParentClosePolicy

from rescind._core._timings import TIMINGS
from rescind._core.contract._errors import TAKEN_OVER_FAILURE_TYPE, SagaTakenOver, get_cause_message
from rescind._core.protocol._activity_spec import truncate_summary
from rescind._core.protocol._formatting import escape_markdown
from rescind._core.protocol._keys import MAX_ID_BYTES
from rescind._core.protocol._report import (
    Record,
    SagaReport,
    StepReport,
)
from rescind._core.protocol._states import RecordState
from rescind._core.protocol._system_workflows import (
    RECONCILE_WORKFLOW,
    REFRESH_SIGNAL,
    UNDO_SAGA_WORKFLOW,
    ReconcileInput,
    UndoSagaInput,
    choose_operations_queue,
    format_reconciliation_summary,
    format_static_reconciliation_details,
    reconciliation_id,
    undo_id,
)
from rescind._core.saga._child import wait_for_child
from rescind._core.saga._retry_notes import RetryNote, noting_retries
from rescind._core.saga._scheduling import choose_id
from rescind._core.saga._state import SagaContext

_MAX_UNDO_STARTS = 3
"""A terminated undo workflow is restarted and resumes where it stopped."""

_MAX_RECONCILIATION_STARTS = 3
"""A start is repeated if the running reconciliation closes before the signal reaches it."""

_UNDO_INTERRUPTED_MESSAGE = (
    "the undo workflow was stopped externally; wait for the sweeper to restart it, or run `rescind undo`"
)

_LEGACY_MAX_ID_BYTES = 900
"""The limit before IDs had to fit Temporal's SQL stores."""

_WORKFLOW_ONLY_STATES = frozenset({RecordState.IN_DOUBT, RecordState.ABSENT})
"""States of steps that the ledger may not have: lost rows, and steps rejected before they started."""


def _choose_workflow_id(make_id: Callable[[str, int], str], saga: str) -> str:
    """Return the ID of a saga's system workflow. For a long saga ID, this may write a marker."""
    return choose_id(make_id(saga, MAX_ID_BYTES), make_id(saga, _LEGACY_MAX_ID_BYTES))


async def unwind_in_child_workflow(context: SagaContext, error: BaseException) -> None:
    """Delegate the unwind to `rescind.UndoSaga`, which pages through the ledger in this workflow's epoch.

    The child's report replaces the step records. Without a report, every applied step counts as outstanding.

    Raises:
        SagaTakenOver: This run no longer owns the saga.
    """
    context.set_headline(f"being undone by the workflow {_choose_workflow_id(undo_id, context.saga)}")
    for attempt in range(1, _MAX_UNDO_STARTS + 1):
        report = await _run_undo_workflow(context, error)
        if report is not None:
            _apply_undo_report(context, report)
            return
        if attempt < _MAX_UNDO_STARTS:
            with noting_retries() as store_note:
                cause = "its undo workflow was stopped, or another one is running"
                store_note(
                    RetryNote(saga=context.saga, cause=cause, advice="Wait for it to be started again")
                )
                await workflow.sleep(TIMINGS.undo_restart_delay)
    _mark_undo_interrupted(context)


async def _run_undo_workflow(context: SagaContext, error: BaseException) -> SagaReport | None:
    """Run the undo workflow and return its report, or None if it ends without one."""
    params = UndoSagaInput(
        saga=context.saga,
        who="the saga's own workflow",
        why=get_cause_message(error)[:200],
        task_queue=context.task_queue,
        epoch=context.epoch,
    )
    try:
        summary = truncate_summary(escape_markdown(f"undo the steps of {workflow.info().workflow_id}"))
        child = await workflow.start_child_workflow(
            UNDO_SAGA_WORKFLOW,
            params,
            id=_choose_workflow_id(undo_id, context.saga),
            task_queue=choose_operations_queue(context.min_version),
            result_type=SagaReport,
            static_summary=summary,
        )
        report: SagaReport = await wait_for_child(child)
    except WorkflowAlreadyStartedError:
        return None
    except ChildWorkflowError as failure:
        return _get_report_from_failure(failure)
    return report


def _get_report_from_failure(failure: ChildWorkflowError) -> SagaReport | None:
    """Return the report of an incomplete undo, or None if the workflow left none. Raise if it was taken over."""
    cause = failure.cause
    if isinstance(cause, ApplicationError) and cause.type == TAKEN_OVER_FAILURE_TYPE:
        raise SagaTakenOver(get_cause_message(failure)) from failure
    if isinstance(cause, ApplicationError) and cause.type == "UndoIncomplete":
        return SagaReport.model_validate(cause.details[0])
    workflow.logger.error(f"the undo workflow ended without a report: {get_cause_message(failure)}")
    return None


def _apply_undo_report(context: SagaContext, report: SagaReport) -> None:
    """Replace the records with the report's steps, keeping the summaries that this run already has."""
    by_step = {record.step: record for record in context.steps.records}
    listed = {step.step for step in report.steps}
    workflow_only = (record for record in context.steps.records if record.state in _WORKFLOW_ONLY_STATES)
    unlisted = [record for record in workflow_only if record.step not in listed]
    context.steps.add_grades(context.steps.list_grades())  # the records are about to be overwritten
    reported = [_copy_report_to_record(by_step.get(step.step), step) for step in report.steps]
    context.steps.replace_records(reported + unlisted, report)


def _copy_report_to_record(record: Record | None, step: StepReport) -> Record:
    if record is None:
        record = Record(step=step.step, seq=(0,), tool=step.tool, summary=step.summary)
    record.change_state(step.state, step.error)
    record.changed = step.changed
    record.restoration = step.restoration
    return record


def _mark_undo_interrupted(context: SagaContext) -> None:
    """Report every step that changed something as outstanding, because no report says which of them were undone."""
    expected = context.make_checkpoint().changes()
    for record in context.steps.records:
        if record.step in expected:
            record.error = _UNDO_INTERRUPTED_MESSAGE
    context.steps.count_as_outstanding(expected)


async def open_reconciliation(
    saga: str, *, task_queue: str | None, reference: str | None, min_version: int = 0
) -> None:
    """Start a saga's reconciliation from a workflow, or signal the running one to reload the ledger.

    This neither waits for the reconciliation nor fails the caller. If the start fails, the sweeper starts it later.
    `task_queue` has the saga's tools, or is None if unknown.
    """
    params = ReconcileInput(saga=saga, task_queue=task_queue, reference=reference)
    for _ in range(_MAX_RECONCILIATION_STARTS):
        try:
            await workflow.start_child_workflow(
                RECONCILE_WORKFLOW,
                params,
                id=_choose_workflow_id(reconciliation_id, saga),
                task_queue=choose_operations_queue(min_version),
                parent_close_policy=ParentClosePolicy.ABANDON,
                cancellation_type=ChildWorkflowCancellationType.ABANDON,
                id_reuse_policy=WorkflowIDReusePolicy.ALLOW_DUPLICATE,
                static_summary=format_reconciliation_summary(params),
                static_details=format_static_reconciliation_details(saga),
            )
        except WorkflowAlreadyStartedError:
            if await _signal_reconciliation(saga):
                return
        except FailureError as error:
            workflow.logger.error(f"could not start the reconciliation of {saga}: {error}")
            return
        else:
            return


async def _signal_reconciliation(saga: str) -> bool:
    """Signal the running reconciliation. Return False if it has just closed."""
    try:
        workflow_id = _choose_workflow_id(reconciliation_id, saga)
        await workflow.get_external_workflow_handle(workflow_id).signal(REFRESH_SIGNAL)
    except FailureError:
        return False
    return True
