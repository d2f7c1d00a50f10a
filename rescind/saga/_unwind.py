"""Unwinds a saga: undoes its steps in reverse order and stores the report.

Functions that run activities raise `SagaTakenOver` if this run no longer owns the saga.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from temporalio import workflow
from temporalio.exceptions import ActivityError, is_cancelled_exception

from rescind.contract._errors import (
    RollbackIncomplete,
    SagaTakenOver,
    StepFailed,
    deepest,
    type_of_failure,
)
from rescind.protocol._checkpoint import SurveyOrder
from rescind.protocol._messages import Orphan, PartOrder, ReportOrder, UndoOrder
from rescind.protocol._report import Outcome, SagaReport
from rescind.protocol._saga_activities import GIVE_UP, OPEN_PART, OPEN_UNWIND, REPORT, TAKEN_OVER
from rescind.protocol._search_attributes import Shown
from rescind.protocol._states import RecordState
from rescind.protocol._step_record import Counts, Record, is_clean
from rescind.saga import _step_activities
from rescind.saga._start_activity import start_errand
from rescind.saga._state import Stack
from rescind.saga._step import settle
from rescind.saga._system_workflows import open_reconciliation, undo_elsewhere


async def survey(context: Stack, params: SurveyOrder) -> bool:
    """Move the saga to `unwinding` in the ledger and merge its outstanding effects into the records.

    Returns:
        True if there are too many effects for one run. They are not merged in that case.
    """
    try:
        result = await start_errand(
            OPEN_UNWIND, params, "unwind", "begin undoing the saga", queue=context.task_queue
        )
    except ActivityError as error:
        raise SagaTakenOver(deepest(error)) from error
    context.quick.has_ended()
    context.shown = result.shown
    by_step = {record.step: record for record in context.records}
    for step in result.lost:
        _miss(context, by_step.get(step), step)
    if not result.more:
        adopt(context, result.standing)
    return result.more


async def survey_part(context: Stack, step: str, seq: tuple[int, ...]) -> list[Record]:
    """Load the outstanding effects of a child saga and its descendants from the ledger."""
    params = PartOrder(saga=context.saga, epoch=context.epoch, place=seq)
    try:
        result = await start_errand(
            OPEN_PART,
            params,
            f"{step}/unwind",
            f"begin undoing {step}",
            queue=context.task_queue,
        )
    except ActivityError as error:
        raise SagaTakenOver(deepest(error)) from error
    context.quick.has_ended()
    context.shown = result.shown
    return [_adopted(effect, f"from {step}") for effect in result.standing]


def adopt(context: Stack, outstanding: Sequence[Orphan]) -> None:
    """Update the step records from the ledger, adding any effects that this run has no record of."""
    by_step = {record.step: record for record in context.records}
    inherited = set(context.earlier.standing())
    child_steps = {
        f"{step}/{child_step}" for step, child in context.parts.items() for child_step in child.standing()
    }
    for effect in outstanding:
        if record := by_step.get(effect.step):
            record.state, record.changed = effect.state, effect.changed  # the ledger is authoritative
        else:
            is_expected = effect.step in inherited or effect.step in child_steps
            origin = "from an earlier run or a child saga" if is_expected else "known to the ledger only"
            context.records.append(_adopted(effect, origin))
    steps = {effect.step for effect in outstanding}
    context.beyond = Counts(steps=context.earlier.steps) - Counts(steps=len(inherited & steps))
    for record in by_step.values():
        if record.state is RecordState.APPLIED and not record.changed and record.step not in steps:
            record.state = RecordState.UNDONE


def close_children(records: Iterable[Record]) -> None:
    """Mark child saga records as undone no-ops, because their effects are tracked as separate steps."""
    for record in records:
        if record.is_saga:
            record.state, record.changed = RecordState.UNDONE, False


def _miss(context: Stack, record: Record | None, step: str) -> None:
    """Mark an applied step that the ledger has lost as in doubt. It cannot be undone without its receipt."""
    if record is None:
        record = Record(step=step, seq=(0,), tool="", summary=f"{step} (an earlier run)")
        context.records.append(record)
    record.state = RecordState.IN_DOUBT
    record.error = "the step was applied, but the ledger has no record of it; was an older backup restored?"


def _adopted(effect: Orphan, origin: str) -> Record:
    """Build a record for an effect of another run, such as one that ran different code before a reset."""
    return Record(
        step=effect.step,
        seq=effect.seq,
        tool=effect.tool,
        summary=f"{effect.tool} ({origin})",
        state=effect.state,
        changed=effect.changed,
        reversal=effect.reversal,
        error=None if effect.reversal else f"no worker has the tool {effect.tool}",
    )


async def unwind(context: Stack, error: BaseException) -> SagaReport:
    """Undo all outstanding steps, newest first, and store the report in the ledger.

    Running steps are cancelled and awaited first, so that their outcome is known. A step that cannot be undone does not
    stop the unwind; it goes to a reconciliation that outlives this workflow. An unwind too long for one run is
    delegated to a child workflow.
    """
    context.show("being undone")
    async with context.undoing:
        await land(context, context.records)
        params = context.survey_order()  # before the child records are cleared
        close_children(context.records)
        if await survey(context, params):
            await take_back(
                context, [record for record in context.newest_first() if record.state is RecordState.INTENDED]
            )
            await undo_elsewhere(context, error)
        else:
            await take_back(context, context.newest_first())
        return await conclude(context, error)


async def unwind_child(context: Stack, error: BaseException) -> SagaReport:
    """Undo a child saga's steps, newest first, while its root stays open."""
    parent = context.under
    assert parent is not None  # noqa: S101  (checked by the caller)
    context.show("being undone")
    async with context.undoing:
        await land(context, context.records)
        close_children(context.records)
        outstanding = {record.step: record for record in await survey_part(context, parent.step, parent.seq)}
        for record in context.records:
            if recorded := outstanding.pop(record.step, None):
                record.state, record.changed = recorded.state, recorded.changed
            elif record.stands:  # a no-op, which the ledger has just marked undone
                record.state = RecordState.UNDONE
        context.records += outstanding.values()
        await take_back(context, context.newest_first())
        report = _reported(context, error)
        context.show(_headline(report))
        context.list_as(Shown.NOT_CLEAN if report.outcome is Outcome.INCOMPLETE else Shown.UNDONE)
        return report


async def take_back(context: Stack, records: Iterable[Record]) -> None:
    """Settle and undo the records in the given order, continuing past any that cannot be undone."""
    for record in records:
        if not is_clean(record):
            await take_back_one(context, record, whole=context.whole)


async def land(context: Stack, records: Sequence[Record]) -> None:
    """Cancel the running steps and wait until all of them have finished."""
    for record in records:
        if record.running:
            context.in_flight.cancel(record.step)
    await workflow.wait_condition(lambda: not any(record.running for record in records))


async def take_back_one(context: Stack, record: Record, *, whole: bool) -> None:
    """Settle and undo one step. On failure, mark it stuck or in doubt."""
    try:
        if record.state is RecordState.INTENDED:
            await settle(context, record)
        if _to_undo(record, whole=whole):
            await _undo(context, record, UndoOrder(**context.order(record).model_dump(), whole=whole))
    except ActivityError as error:
        if type_of_failure(error) == TAKEN_OVER:
            raise SagaTakenOver(deepest(error)) from error
        context.turn(record, _left_in(record), error=deepest(error))
    _log(record)


def _to_undo(record: Record, *, whole: bool) -> bool:
    if record.state is RecordState.STUCK:
        return not record.undoings  # after exhausted attempts or a conflict, an operator must decide
    if record.state not in (RecordState.APPLIED, RecordState.UNDOING):
        return False
    must_verify_no_op = not whole and record.reversal is not None and record.reversal.compensate is not None
    return not is_clean(record) or must_verify_no_op


async def _undo(context: Stack, record: Record, params: UndoOrder) -> None:
    if record.reversal is None or record.reversal.compensate is None:
        summary = f"can't be undone: {record.summary}"
        await start_errand(GIVE_UP, params, f"{record.step}/give-up", summary, queue=context.task_queue)
        context.turn(record, RecordState.STUCK, error=_why_not(record))
        return
    record.undoings += 1
    context.turn(record, RecordState.UNDOING)
    local = context.quick.take_back(record.reversal, context.task_queue)
    handle = _step_activities.undo(record, record.reversal, params, context.task_queue, local=local)
    record.restoration = await context.quick.answer(handle, name=record.reversal.compensate, local=local)
    context.turn(record, RecordState.UNDONE)


def _why_not(record: Record) -> str:
    if record.reversal is None:
        return f"no worker on the step's task queue has the tool {record.tool!r}"
    return "the step is irreversible"


def _left_in(record: Record) -> RecordState:
    """Return `IN_DOUBT` if settling failed, or `STUCK` if the undo failed."""
    return RecordState.IN_DOUBT if record.state is RecordState.INTENDED else RecordState.STUCK


def _log(record: Record) -> None:
    if not is_clean(record):
        workflow.logger.error(
            "%s is %s and needs an operator: %s", record.step, record.state.value, record.error
        )
    elif record.restoration is not None:
        workflow.logger.warning("%s is undone, restoration %s", record.step, record.restoration.grade.value)


async def conclude(context: Stack, error: BaseException) -> SagaReport:
    """Store the report in the ledger, and start a reconciliation if the undo is incomplete."""
    report = _reported(context, error)
    outcome = report.outcome
    headline = _headline(report)
    context.show(headline)
    context.list_as(Shown.NOT_CLEAN if outcome is Outcome.INCOMPLETE else Shown.UNDONE)
    if report.beside:
        workflow.logger.warning("ran in the saga block without an undo: %s", ", ".join(report.beside))
    params = ReportOrder(
        saga=context.saga,
        epoch=context.epoch,
        report=report.model_dump(mode="json"),
        table=context.table(headline),
    )
    local = context.quick.report(context.task_queue)
    handle = start_errand(REPORT, params, "report", headline, queue=context.task_queue, local=local)
    try:
        await context.quick.answer(handle, name=REPORT.name, local=local)
    except ActivityError as failure:
        raise SagaTakenOver(deepest(failure)) from failure
    if outcome is Outcome.INCOMPLETE:
        await open_reconciliation(context.saga, task_queue=context.task_queue, reference=context.reference)
    return report


def _reported(context: Stack, error: BaseException) -> SagaReport:
    message = "cancelled" if is_cancelled_exception(error) else deepest(error)
    outcome = _outcome(context, error)
    return context.report(outcome, failed_at=_failed_at(context, error), error=message, unwound=True)


def _failed_at(context: Stack, error: BaseException) -> str | None:
    """Return the failed step. For an incomplete rollback, return the step that triggered it."""
    if isinstance(error, RollbackIncomplete):
        error = error.__cause__ or error
    if isinstance(error, ActivityError):  # from a call to an `undoable` activity
        return next((record.step for record in context.records if record.step == error.activity_id), None)
    return error.step if isinstance(error, StepFailed) else None


def _outcome(context: Stack, error: BaseException) -> Outcome:
    counts = context.counts()
    if counts.standing:
        return Outcome.INCOMPLETE
    cancelled = workflow.cancellation_reason() is not None and is_cancelled_exception(error)
    return Outcome.CANCELED if cancelled and not counts.residue else Outcome.UNDONE


def _headline(report: SagaReport) -> str:
    residue = ", but residue remains" if report.tally.residue else ""
    return f"{_HEADLINES[report.outcome]}{residue}"


_HEADLINES = {
    Outcome.UNDONE: "undone",
    Outcome.CANCELED: "cancelled and undone",
    Outcome.INCOMPLETE: "NOT fully undone: needs an operator",
}
