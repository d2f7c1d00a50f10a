"""Takes back a saga's steps, last first: all of them, those of a savepoint, or one that was not believed in."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from types import TracebackType
from typing import Literal, NoReturn, Self

from temporalio import workflow
from temporalio.exceptions import ActivityError, is_cancelled_exception

from rescind.contract._errors import (
    RollbackIncomplete,
    SagaTakenOver,
    SagaUndone,
    StepFailed,
    UndoIncomplete,
    cause_of,
    deepest,
    type_of_failure,
)
from rescind.contract._models import Grade
from rescind.protocol._checkpoint import SurveyOrder
from rescind.protocol._messages import Orphan, PartOrder, ReportOrder, UndoOrder
from rescind.protocol._report import Outcome, SagaReport, newest_first
from rescind.protocol._saga_activities import GIVE_UP, OPEN_PART, OPEN_UNWIND, REPORT, TAKEN_OVER
from rescind.protocol._search_attributes import Shown
from rescind.protocol._states import GONE, RecordState
from rescind.protocol._step_record import Counts, Record, is_clean
from rescind.saga import _step_activities
from rescind.saga._concurrency import raise_if_evicted, undisturbed
from rescind.saga._exit import ending
from rescind.saga._start_activity import start_errand
from rescind.saga._state import Part, Stack, enter
from rescind.saga._step import raise_if_cancelled, settle
from rescind.saga._system_workflows import open_reconciliation, undo_elsewhere


class Savepoint(AbstractAsyncContextManager["Savepoint"]):
    """A block of steps that are all undone, last first, when a failure leaves the block; the failure goes on.

    Catch the failure outside the block to try another way: later steps get new keys. Steps of branches that
    run beside the block are not touched. A time limit around the block (`asyncio.timeout`) undoes it, too. When the
    workflow itself is cancelled, the whole saga is undone instead; a bug undoes nothing.

    Raises:
        RollbackIncomplete: On leaving with a failure: a step of the block could not be undone, or nobody can
            tell whether it took effect. The saga can't go on; its cause is the failure.
        SagaTakenOver: On leaving with a failure: somebody else works on this saga now.
        asyncio.CancelledError: The workflow was asked to cancel meanwhile; the block is undone.
    """

    def __init__(self, stack: Stack) -> None:
        self._stack = stack
        self._part: Part | None = None

    async def __aenter__(self) -> Self:
        """Mark the point; nothing is scheduled and nothing is written."""
        self._part = Part()
        enter(self._part)
        self._stack.points += 1
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Go on, or take the block's steps back."""
        part = self._part
        assert part is not None  # noqa: S101  (entered before it is left)
        if isinstance(error, GeneratorExit):  # thrown away with its worker, outside of any workflow's loop
            return
        raise_if_evicted()
        cause = None if error is None else ending(error, committed=False)
        self._stack.points -= 1
        enter(part.outer)
        if isinstance(cause, BaseException) and not _ends_the_saga(cause):
            part.undone = True
            await self._take_back(part, cause)
        else:
            part.left = True

    async def _take_back(self, part: Part, cause: BaseException) -> None:
        left = await undisturbed(_take_back(self._stack, part.records, unless=lambda: part.is_in_undone))
        if left:
            failure = RollbackIncomplete({record.step: _in_words(record) for record in left})
            self._stack.stopped = failure.message
            raise failure from cause
        raise_if_cancelled()


@dataclass(frozen=True, slots=True)
class Mark:
    """A point between two steps of a saga, to which it can be taken back.

    Attributes:
        steps: The steps before it, in the order in which they were begun.
    """

    steps: int


async def take_back_to(stack: Stack, mark: Mark) -> list[Record]:
    """Undo every step that was begun after a mark, last first, while the saga stays open.

    Returns:
        The steps that were undone, newest first.

    Raises:
        RollbackIncomplete: One of them could not be undone, or nobody can tell whether it took effect. The saga
            can't go on.
        asyncio.CancelledError: The workflow was asked to cancel meanwhile; the steps are undone.
    """
    records = [record for record in stack.records[mark.steps :] if record.state not in GONE]
    left = await undisturbed(_take_back(stack, records))
    if left:
        failure = RollbackIncomplete({record.step: _in_words(record) for record in left})
        stack.stopped = failure.message
        raise failure
    raise_if_cancelled()
    return newest_first(records)


async def take_back_unclaimed(stack: Stack, *, before: Literal["a-step", "a-commit"]) -> None:
    """Undo the steps that stand although the workflow was told otherwise, before anything takes their place.

    Such a step has failed after it had acted, or the wait for it was ended by a time limit or a cancelled task.
    Where one can't be undone, the saga is stopped.
    """
    if stack.committed or not stack.unclaimed() or workflow.cancellation_reason() is not None:
        return
    if not workflow.patched(f"rescind-undoes-before-{before}"):  # a run that has gone on without
        return
    if left := await undisturbed(_take_back(stack, stack.unclaimed())):
        steps = "; ".join(f"{record.step} {_in_words(record)}" for record in left)
        stack.stopped = (
            f"a step that has failed, or that was not waited for, had taken effect and could not be undone: {steps}. A "
            "person is needed for that, and the rest is undone when the saga's block is left"
        )
    raise_if_cancelled()


async def _take_back(
    stack: Stack, records: list[Record], *, unless: Callable[[], bool] = lambda: False
) -> list[Record]:
    """Take back some steps while the saga stays open; answer with those that stand or may stand.

    The ledger is asked for each, no-ops too: only it has heard every report. Nothing is done when the whole
    saga, or (`unless`) a larger part, is being undone already.
    """
    async with stack.undoing:
        if stack.closed or stack.stopped or unless():
            return []
        await land(stack, records)
        stack.quick.end_first()
        for child in [record for record in records if record.is_saga and record.state not in GONE]:
            standing = await survey_part(stack, child.step, child.seq)
            stack.parts.pop(child.step, None)
            stack.records += standing
            records += standing
        close_children(records)
        for record in newest_first(records):
            if record.state not in GONE:
                await take_back_one(stack, record, whole=False)
    return [record for record in records if not is_clean(record)]


def _ends_the_saga(cause: BaseException) -> bool:
    return isinstance(cause, asyncio.CancelledError) and workflow.cancellation_reason() is not None


def _in_words(record: Record) -> str:
    return f"is {record.state.value.replace('_', ' ')} ({record.error or 'no reason known'})"


async def survey(stack: Stack, order: SurveyOrder) -> bool:
    """Open the unwinding in the ledger, and put what only the ledger knows of on the stack.

    Returns:
        True when more stands than one run undoes; the stack then has only its own records.

    Raises:
        SagaTakenOver: Somebody else undoes this saga now.
    """
    try:
        answer = await start_errand(
            OPEN_UNWIND, order, "unwind", "take back what was done, last first", queue=stack.task_queue
        )
    except ActivityError as error:
        raise SagaTakenOver(deepest(error)) from error
    stack.quick.has_ended()
    stack.shown = answer.shown
    known = {record.step: record for record in stack.records}
    for step in answer.lost:
        _miss(stack, known.get(step), step)
    if not answer.more:
        adopt(stack, answer.standing)
    return answer.more


async def survey_part(stack: Stack, step: str, place: tuple[int, ...]) -> list[Record]:
    """The records of all that stands of a child saga, its own children's included, as the ledger knows it.

    Raises:
        SagaTakenOver: Somebody else works on this saga now.
    """
    order = PartOrder(saga=stack.saga, epoch=stack.epoch, place=place)
    try:
        answer = await start_errand(
            OPEN_PART,
            order,
            f"{step}/unwind",
            f"take back what {step} did, last first",
            queue=stack.task_queue,
        )
    except ActivityError as error:
        raise SagaTakenOver(deepest(error)) from error
    stack.quick.has_ended()
    stack.shown = answer.shown
    return [_adopted(orphan, f"of {step}") for orphan in answer.standing]


def adopt(stack: Stack, standing: Sequence[Orphan]) -> None:
    """Put all that stands on the stack, as the ledger knows it."""
    known = {record.step: record for record in stack.records}
    handed_on = set(stack.earlier.standing())
    of_children = {f"{step}/{each}" for step, part in stack.parts.items() for each in part.standing()}
    for orphan in standing:
        if record := known.get(orphan.step):
            record.state, record.changed = orphan.state, orphan.changed  # the ledger has heard every report
        else:
            known_of = orphan.step in handed_on or orphan.step in of_children
            origin = "of an earlier run or a child saga" if known_of else "known to the ledger only"
            stack.records.append(_adopted(orphan, origin))
    steps = {orphan.step for orphan in standing}
    stack.beyond = Counts(steps=stack.earlier.steps) - Counts(steps=len(handed_on & steps))
    for record in known.values():
        if record.state is RecordState.APPLIED and not record.changed and record.step not in steps:
            record.state = RecordState.UNDONE


def close_children(records: Iterable[Record]) -> None:
    """Count child sagas for nothing by themselves: what is left of them stands as steps of their own."""
    for record in records:
        if record.is_saga:
            record.state, record.changed = RecordState.UNDONE, False


def _miss(stack: Stack, record: Record | None, step: str) -> None:
    """Put a step in doubt that was done, and of which the ledger knows nothing: without a receipt nobody undoes it."""
    if record is None:
        record = Record(step=step, seq=(0,), tool="", summary=f"{step} (an earlier run)")
        stack.records.append(record)
    record.state = RecordState.IN_DOUBT
    record.error = (
        "it was done, and the ledger has no record of it: was the ledger restored from an older copy?"
    )


def _adopted(orphan: Orphan, origin: str) -> Record:
    """The record of an effect of an earlier run, or of one that ran other code before a reset."""
    return Record(
        step=orphan.step,
        seq=orphan.seq,
        tool=orphan.tool,
        summary=f"{orphan.tool} ({origin})",
        state=orphan.state,
        changed=orphan.changed,
        reversal=orphan.reversal,
        error=None if orphan.reversal else f"no worker knows the tool {orphan.tool}",
    )


_NAMED = 10
"""Steps at most that a failure's message names."""


async def unwind(stack: Stack, error: BaseException) -> SagaReport:
    """Take back everything that stands, newest first, and hand the report to the ledger.

    It first waits for steps that are still running, since what they do has to be known. A step
    that can't be undone is left to a person, and the unwinding goes on with the next; where any is left, a
    reconciliation is opened, which outlives the workflow. Where more stands than one run undoes, it waits
    for another workflow that does.

    Raises:
        SagaTakenOver: Somebody else undoes this saga now.
    """
    stack.show("being undone")
    async with stack.undoing:
        await land(stack, stack.records)
        order = stack.survey_order()  # while the child sagas still count
        close_children(stack.records)
        if await survey(stack, order):
            await take_back(
                stack, [each for each in stack.newest_first() if each.state is RecordState.INTENDED]
            )
            await undo_elsewhere(stack, error)
        else:
            await take_back(stack, stack.newest_first())
        return await conclude(stack, error)


async def unwind_child(stack: Stack, error: BaseException) -> SagaReport:
    """Take back a child saga's own part, newest first, while its root stays open.

    Raises:
        SagaTakenOver: Somebody else undoes the root now.
    """
    under = stack.under
    assert under is not None  # noqa: S101  (the caller has looked)
    stack.show("being undone")
    async with stack.undoing:
        await land(stack, stack.records)
        close_children(stack.records)
        standing = {record.step: record for record in await survey_part(stack, under.step, under.seq)}
        for record in stack.records:
            if known := standing.pop(record.step, None):
                record.state, record.changed = known.state, known.changed
            elif record.stands:  # a no-op, which the survey has undone
                record.state = RecordState.UNDONE
        stack.records += standing.values()
        await take_back(stack, stack.newest_first())
        report = _reported(stack, error)
        stack.show(_headline(report))
        stack.list_as(Shown.NOT_CLEAN if report.outcome is Outcome.INCOMPLETE else Shown.UNDONE)
        return report


async def take_back(stack: Stack, records: Iterable[Record]) -> None:
    """Settle and undo records of a stack, in this order; one that can't be undone is left to a person.

    Raises:
        SagaTakenOver: Somebody else undoes this saga now.
    """
    for record in records:
        if not is_clean(record):
            await take_back_one(stack, record, whole=stack.whole)


def raise_outcome(report: SagaReport, error: BaseException, raised: BaseException | None) -> None:
    """Raise what the workflow ends with; return when the original cancellation is to go on.

    Args:
        report: The saga's report.
        error: The error for which it was undone.
        raised: What left the block: the same, a group around it, or None when a commit was missing.
    """
    if report.outcome is Outcome.CANCELED:
        if raised is not None and is_cancelled_exception(raised):
            return
        raise asyncio.CancelledError from error
    _raise_failure(report, error)


def _raise_failure(report: SagaReport, error: BaseException) -> NoReturn:
    words = f"{report.failed_at} failed: {report.error}" if report.failed_at else f"{report.error}"
    if report.outcome is Outcome.INCOMPLETE:
        raise UndoIncomplete(
            f"{words}. The undo is NOT complete, a person is needed for: {_left_in_words(report)}. The rest is undone"
            f"{_residue_in_words(report)}{_beside_in_words(report)}",
            report,
        ) from cause_of(error)
    undone = f"{_undone_in_words(report.tally.undone)}{_residue_in_words(report)}{_beside_in_words(report)}"
    raise SagaUndone(f"{words}. {undone}", report) from cause_of(error)


def _left_in_words(report: SagaReport) -> str:
    named = report.left[:_NAMED]
    words = [f"{step.summary} is {step.state.value}: {step.error or 'no reason known'}" for step in named]
    if more := report.tally.standing - len(named):
        words.append(f"and {more} more, which are in the ledger")
    return "; ".join(words)


def _beside_in_words(report: SagaReport) -> str:
    """What has run in the saga's block and is no step of it, so that "undone" does not say too much."""
    named = report.beside[:_NAMED]
    more = len(report.beside) - len(named)
    return (
        f". Ran, and has no undo here: {', '.join(named)}{f' and {more} more' if more else ''}"
        if named
        else ""
    )


def _undone_in_words(steps: int) -> str:
    if not steps:
        return "Nothing had been changed"
    return (
        "1 step had taken effect and is undone"
        if steps == 1
        else f"{steps} steps had taken effect and are undone"
    )


def _residue_in_words(report: SagaReport) -> str:
    """What the undone steps have left, in their own words; empty where the world is as it was."""
    if not report.tally.residue:
        return ""
    left = [
        f"{step.step}: {step.restoration.detail}"
        for step in report.steps
        if step.restoration and step.restoration.grade is Grade.RESIDUE
    ]
    more = report.tally.residue - len(left[:_NAMED])
    return (
        f", but something is left: {'; '.join(left[:_NAMED])}{f'; and of {more} more steps' if more else ''}"
    )


async def land(stack: Stack, records: Sequence[Record]) -> None:
    """Ask the running steps to stop, and wait until each is known to have ended one way or another."""
    for record in records:
        if record.running:
            stack.in_flight.cancel(record.step)
    await workflow.wait_condition(lambda: not any(record.running for record in records))


async def take_back_one(stack: Stack, record: Record, *, whole: bool) -> None:
    """Settle and undo one record.

    Raises:
        SagaTakenOver: Somebody else undoes this saga now.
    """
    try:
        if record.state is RecordState.INTENDED:
            await settle(stack, record)
        if _to_undo(record, whole=whole):
            await _undo(stack, record, UndoOrder(**stack.order(record).model_dump(), whole=whole))
    except ActivityError as error:
        if type_of_failure(error) == TAKEN_OVER:
            raise SagaTakenOver(deepest(error)) from error
        stack.turn(record, _left_in(record), error=deepest(error))
    _log(record)


def _to_undo(record: Record, *, whole: bool) -> bool:
    if record.state is RecordState.STUCK:
        return not record.undoings  # its tries are used up, or it met a conflict: a person has to look
    if record.state not in (RecordState.APPLIED, RecordState.UNDOING):
        return False
    no_op_to_ask_about = not whole and record.reversal is not None and record.reversal.compensate is not None
    return not is_clean(record) or no_op_to_ask_about


async def _undo(stack: Stack, record: Record, order: UndoOrder) -> None:
    if record.reversal is None or record.reversal.compensate is None:
        words = f"can't be undone: {record.summary}"
        await start_errand(GIVE_UP, order, f"{record.step}/give-up", words, queue=stack.task_queue)
        stack.turn(record, RecordState.STUCK, error=_why_not(record))
        return
    record.undoings += 1
    stack.turn(record, RecordState.UNDOING)
    here = stack.quick.take_back(record.reversal, stack.task_queue)
    handle = _step_activities.undo(record, record.reversal, order, stack.task_queue, here=here)
    record.restoration = await stack.quick.answer(handle, name=record.reversal.compensate, here=here)
    stack.turn(record, RecordState.UNDONE)


def _why_not(record: Record) -> str:
    if record.reversal is None:
        return f"no worker of its task queue knows the tool {record.tool!r}"
    return "it is a point of no return and can't be undone"


def _left_in(record: Record) -> RecordState:
    """A step whose undo failed for good is stuck; one whose settling did is in doubt."""
    return RecordState.IN_DOUBT if record.state is RecordState.INTENDED else RecordState.STUCK


def _log(record: Record) -> None:
    """One line a compensation: WARNING when it is done, ERROR when it is not."""
    if not is_clean(record):
        workflow.logger.error(
            "%s is %s, a person is needed: %s", record.step, record.state.value, record.error
        )
    elif record.restoration is not None:
        workflow.logger.warning("%s is undone, restoration %s", record.step, record.restoration.grade.value)


async def conclude(stack: Stack, error: BaseException) -> SagaReport:
    """Hand the report of an unwinding to the ledger, and open a reconciliation where anything is left.

    Raises:
        SagaTakenOver: Somebody else undoes this saga now.
    """
    report = _reported(stack, error)
    outcome = report.outcome
    headline = _headline(report)
    stack.show(headline)
    stack.list_as(Shown.NOT_CLEAN if outcome is Outcome.INCOMPLETE else Shown.UNDONE)
    if report.beside:
        workflow.logger.warning(
            "ran beside the saga's steps, and has no undo here: %s", ", ".join(report.beside)
        )
    order = ReportOrder(
        saga=stack.saga,
        epoch=stack.epoch,
        report=report.model_dump(mode="json"),
        table=stack.table(headline),
    )
    here = stack.quick.report(stack.task_queue)
    handle = start_errand(REPORT, order, "report", headline, queue=stack.task_queue, here=here)
    try:
        await stack.quick.answer(handle, name=REPORT.name, here=here)
    except ActivityError as refused:
        raise SagaTakenOver(deepest(refused)) from refused
    if outcome is Outcome.INCOMPLETE:
        await open_reconciliation(stack.saga, task_queue=stack.task_queue, reference=stack.reference)
    return report


def _reported(stack: Stack, error: BaseException) -> SagaReport:
    words = "cancelled" if is_cancelled_exception(error) else deepest(error)
    outcome = _outcome(stack, error)
    return stack.report(outcome, failed_at=_failed_at(stack, error), error=words, unwound=True)


def _failed_at(stack: Stack, error: BaseException) -> str | None:
    """The step that failed: the error's own, or that of the failure for which a part was to be taken back."""
    if isinstance(error, RollbackIncomplete):
        error = error.__cause__ or error
    if isinstance(error, ActivityError):  # a call that stayed as it was before there was a saga
        return next((each.step for each in stack.records if each.step == error.activity_id), None)
    return error.step if isinstance(error, StepFailed) else None


def _outcome(stack: Stack, error: BaseException) -> Outcome:
    counts = stack.counts()
    if counts.standing:
        return Outcome.INCOMPLETE
    cancelled = workflow.cancellation_reason() is not None and is_cancelled_exception(error)
    return Outcome.CANCELED if cancelled and not counts.residue else Outcome.UNDONE


def _headline(report: SagaReport) -> str:
    left = ", but something is left" if report.tally.residue else ""
    return f"{_HEADLINES[report.outcome]}{left}"


_HEADLINES = {
    Outcome.UNDONE: "undone",
    Outcome.CANCELED: "cancelled and undone",
    Outcome.INCOMPLETE: "NOT clean: a person is needed",
}
