"""Workflow code that undoes changes of a history for a caller that may not make an operator's decisions.

`undo_changes` selects the changes, checks each with a preview, and undoes it in a child workflow. All of this runs in
the caller's workflow, so an edit that adds, removes or reorders an activity or a child workflow needs a `Patch`.

A *change* is one saga of the history. `Change.tools` has the tools of its outstanding steps, so it is empty if nothing
is left to undo. In a preview, a step's `left` is the reason why it would not be undone.
"""

from collections.abc import Collection, Sequence

from temporalio import workflow
from temporalio.exceptions import (
    ActivityError,
    ApplicationError,
    ChildWorkflowError,
    WorkflowAlreadyStartedError,
    is_cancelled_exception,
)
from temporalio.workflow import ChildWorkflowCancellationType, ParentClosePolicy

from rescind._core.changes._payloads import (
    FIND_UNDO_OBSTACLE_ACTIVITY,
    LIST_CHANGES_ACTIVITY,
    MAX_CHANGES,
    Change,
    ChangePage,
    ChangeUndo,
    HistoryQuery,
    UndoChangesInput,
    UndoChangesResult,
    UndoStatus,
    UndoTarget,
    describe_graded_steps,
)
from rescind._core.contract._errors import get_cause_message
from rescind._core.contract._models import Grade
from rescind._core.protocol._activity_spec import truncate_summary
from rescind._core.protocol._formatting import escape_markdown
from rescind._core.protocol._keys import parse_saga_id
from rescind._core.protocol._report import MAX_REPORT_STEPS, Outcome, SagaReport
from rescind._core.protocol._states import RecordState, SagaState
from rescind._core.protocol._system_workflows import (
    UNDO_SAGA_WORKFLOW,
    UndoSagaInput,
    choose_operations_queue,
    undo_id,
)
from rescind._core.recovery._payloads import UNDO_REFUSED
from rescind._core.recovery._preview_workflow import (
    PreviewUndoInput,
    SagaUndoPreview,
    StepUndoPreview,
    preview_undo,
)
from rescind._core.saga._scheduling import start_internal_activity


async def list_changes(query: HistoryQuery) -> ChangePage:
    """Read a page of changes from workflow code."""
    return await start_internal_activity(LIST_CHANGES_ACTIVITY, query, None, "list changes")


async def undo_changes(params: UndoChangesInput) -> UndoChangesResult:
    """Undo changes, newest first, and stop at the first that cannot be undone. Call it from workflow code.

    Each change is checked before it is claimed, so a conflict that the ledger or a lookup can see changes nothing and
    alerts no operator. Nothing is waived or approved: a change with an irreversible or critical step is rejected.
    Repeating the call is harmless. An undo that has begun continues if the calling workflow closes.

    Raises:
        ApplicationError: With type `UndoRefused` if nothing or more than 100 changes are selected.
    """
    changes = await _select_changes(params)
    known = {change.id for change in changes}
    results = [
        ChangeUndo(id=name, status=UndoStatus.REJECTED, detail="it is unknown, had no steps or was purged")
        for name in dict.fromkeys(params.changes)
        if name not in known
    ]
    for index, change in enumerate(changes):
        if not params.dry_run and any(result.is_blocked for result in results):
            results.append(ChangeUndo(id=change.id, status=UndoStatus.SKIPPED))
            continue
        undone_first: list[str] = []
        if params.dry_run:
            # The newer changes are still applied, but a real run would have undone them by now.
            undone_first = [newer.report.saga for newer in changes[:index] if newer.tools]
        result = await _check_change(change, params.keep, undone_first)
        if result.status is UndoStatus.READY and not params.dry_run:
            result = await _undo_change(change, params, result)
        results.append(result)
    return UndoChangesResult(changes=results)


async def _select_changes(params: UndoChangesInput) -> list[Change]:
    has_ids = bool(params.changes)
    has_starting_point = params.since is not None
    if has_ids == has_starting_point:
        raise _make_rejection("select either changes or a starting point")
    query = HistoryQuery(
        prefix=params.prefix, changes=params.changes or None, since=params.since, limit=MAX_CHANGES
    )
    page = await list_changes(query)
    if page.has_more:
        raise _make_rejection(f"more than {MAX_CHANGES} changes are selected; undo the newer ones first")
    return page.changes


def _make_rejection(reason: str) -> ApplicationError:
    return ApplicationError(f"Nothing was undone: {reason}.", type=UNDO_REFUSED, non_retryable=True)


async def _check_change(change: Change, keep: Collection[str], undone_first: Collection[str]) -> ChangeUndo:
    """Return `READY`, or why the change would not be undone after the sagas in `undone_first`."""
    outcome = change.report.outcome
    if outcome is Outcome.LEFT:
        return _describe_check(change, UndoStatus.REJECTED, "an operator left some of its effects in place")
    is_finished = outcome not in (Outcome.RUNNING, Outcome.INCOMPLETE)
    if is_finished and not change.tools:
        return _describe_check(change, UndoStatus.ALREADY_UNDONE, None)
    if kept := [tool for tool in change.tools if tool in keep]:
        return _describe_check(change, UndoStatus.REJECTED, f"{', '.join(kept)} must be kept")

    preview = await _try_preview(change.report.saga)
    if rejection := _find_rejection(preview):
        return _describe_check(change, UndoStatus.REJECTED, rejection, preview.steps)
    if conflict := _find_conflict(preview, undone_first):
        return _describe_check(change, UndoStatus.CONFLICT, conflict, preview.steps)
    if obstacle := await _find_obstacle(change):
        return _describe_check(change, UndoStatus.REJECTED, obstacle, preview.steps)
    return _describe_check(change, UndoStatus.READY, None, preview.steps)


def _describe_check(
    change: Change, status: UndoStatus, detail: str | None, previewed: Sequence[StepUndoPreview] = ()
) -> ChangeUndo:
    """Build the result of a check. `previewed` has the steps that an undo would reverse, if a preview has run."""
    # If there is no step to undo, the result shows what an earlier undo left behind or did not verify.
    earlier_steps = () if previewed else change.report.steps
    if status is UndoStatus.READY:
        unverified = [
            f"{step.summary}: its current state was not checked, so the undo may overwrite a later change"
            for step in previewed
            if not step.is_checked and not step.left
        ][:MAX_REPORT_STEPS]
    else:
        unverified = describe_graded_steps(earlier_steps, Grade.UNVERIFIED)
    return ChangeUndo(
        id=change.id,
        status=status,
        detail=detail,
        steps=[step.summary for step in previewed[:MAX_REPORT_STEPS]],
        residue=describe_graded_steps(earlier_steps, Grade.RESIDUE),
        untracked=change.report.beside,
        unverified=unverified,
    )


async def _try_preview(saga: str) -> SagaUndoPreview:
    """Preview the saga's undo. A preview that fails becomes a refusal, so an unchecked change is never undone."""
    try:
        return await preview_undo(PreviewUndoInput(saga=saga), activity_id=None)
    except ActivityError as error:
        if is_cancelled_exception(error):
            raise
        reason = f"it could not be checked: {get_cause_message(error)}"
        return SagaUndoPreview(state=SagaState.COMMITTED, refused=reason)


async def _find_obstacle(change: Change) -> str | None:
    """Return what the undo workflow would have to wait for, such as a lock or a worker, or None."""
    target = UndoTarget(saga=change.report.saga, min_version=change.min_version)
    obstacle = await start_internal_activity(
        FIND_UNDO_OBSTACLE_ACTIVITY, target, None, "check that the undo can start"
    )
    return obstacle or None


def _find_rejection(preview: SagaUndoPreview) -> str | None:
    """Return why this caller cannot undo the saga, such as a step that needs an operator, or None."""
    if preview.refused:
        return preview.refused
    if preview.already:
        return "it has no applied step at the moment; check the history again"
    for step in preview.steps:
        if step.state is RecordState.STUCK:
            return f"{step.summary}: an earlier undo failed. An operator can run `rescind retry` or `rescind waive`"
    for step in preview.steps:
        if step.left:
            return f"{step.summary}: {step.left}. An operator can undo the other steps with `rescind undo`"
    if preview.needs_approval:
        return "it has a critical step, so only operators can undo it, with `rescind undo`"
    return None


def _find_conflict(preview: SagaUndoPreview, undone_first: Collection[str]) -> str | None:
    """Describe the first step whose undo would lose later work, or return None."""
    for step in preview.steps:
        if step.conflict_saga:
            # The ledger knows which saga used the resource later. That is harmless if that saga is undone first.
            if step.conflict_saga not in undone_first:
                other = parse_saga_id(step.conflict_saga).short_name
                return f"{step.summary}: {other} used the same resource later, and its work would be lost"
        elif step.conflict and not step.is_superseded:
            # The lookup found a change by an unknown writer, and no later step of this saga explains it.
            caveat = ", possibly by a newer change that is undone first" if undone_first else ""
            return f"{step.summary}: {step.found}{caveat}"
    return None


async def _undo_change(change: Change, params: UndoChangesInput, checked: ChangeUndo) -> ChangeUndo:
    """Undo a change, and describe the outcome. `checked` is the `READY` result of its check."""
    try:
        report = await _run_undo_workflow(change, params)
    except WorkflowAlreadyStartedError:
        return checked.model_copy(
            update={"status": UndoStatus.REJECTED, "detail": "its undo is already running"}
        )
    except ChildWorkflowError as error:
        # Only the calling workflow's own cancellation propagates. If just the child was cancelled, the undo has failed.
        if is_cancelled_exception(error) and workflow.cancellation_reason() is not None:
            raise
        return _describe_failed_undo(checked, error)
    return _describe_report(checked, report, UndoStatus.UNDONE, None)


async def _run_undo_workflow(change: Change, params: UndoChangesInput) -> SagaReport:
    saga = change.report.saga
    report: SagaReport = await workflow.execute_child_workflow(
        UNDO_SAGA_WORKFLOW,
        UndoSagaInput(
            saga=saga,
            who=params.who,
            why=params.why,
            committed=True,
            task_queue=workflow.info().task_queue,
            min_version=change.min_version,
        ),
        id=undo_id(saga),
        task_queue=choose_operations_queue(change.min_version),
        result_type=SagaReport,
        parent_close_policy=ParentClosePolicy.ABANDON,
        cancellation_type=ChildWorkflowCancellationType.ABANDON,
        static_summary=truncate_summary(escape_markdown(f"undo {parse_saga_id(saga).short_name}")),
    )
    return report


def _describe_failed_undo(checked: ChangeUndo, error: ChildWorkflowError) -> ChangeUndo:
    """Describe a failed undo workflow. Only its refusal proves that nothing was changed, so all else is incomplete."""
    cause = error.cause
    failure_type = cause.type if isinstance(cause, ApplicationError) else None
    if isinstance(cause, ApplicationError) and failure_type == "UndoIncomplete":
        report = SagaReport.model_validate(cause.details[0])
        remaining = "; ".join(f"{step.summary}: {step.error}" for step in report.left)
        detail = f"these steps remain, and an operator was alerted: {remaining}"
        return _describe_report(checked, report, UndoStatus.INCOMPLETE, detail)
    status = UndoStatus.REJECTED if failure_type == UNDO_REFUSED else UndoStatus.INCOMPLETE
    return checked.model_copy(update={"status": status, "detail": get_cause_message(error), "steps": []})


def _describe_report(
    checked: ChangeUndo, report: SagaReport, status: UndoStatus, detail: str | None
) -> ChangeUndo:
    undone = (step for step in reversed(report.steps) if step.state is RecordState.UNDONE and step.changed)
    return ChangeUndo(
        id=checked.id,
        status=status,
        detail=detail,
        steps=[step.summary for step in undone],
        residue=describe_graded_steps(report.steps, Grade.RESIDUE),
        untracked=report.beside or checked.untracked,
        unverified=describe_graded_steps(report.steps, Grade.UNVERIFIED),
    )
