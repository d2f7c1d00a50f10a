"""Undoes some of a saga's steps while the saga stays open: for a savepoint, a mark, `Saga.undo` or an abandoned step.

All of them end in `roll_back_steps`, which holds `undo_lock`, so that only one rollback or unwind runs at a time. An
incomplete rollback blocks all further steps, since a commit would seal unwanted effects.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from rescind._core.contract._errors import RollbackIncomplete
from rescind._core.contract._models import UndoReason
from rescind._core.protocol._payloads import ReadUndoOrderInput
from rescind._core.protocol._report import (
    Record,
    count_by_status,
    has_no_outstanding_effect,
    sort_newest_first,
)
from rescind._core.protocol._saga_activities import READ_UNDO_ORDER_ACTIVITY
from rescind._core.protocol._states import CLEARED_STATES
from rescind._core.saga import _undo_reason, _unwind
from rescind._core.saga._cancellation import run_shielded
from rescind._core.saga._patches import Patch
from rescind._core.saga._scheduling import start_internal_activity
from rescind._core.saga._state import SagaContext
from rescind._core.saga._step import raise_if_cancelled

_UNDO_ORDER_PAGE = 200
"""The dependencies of this many steps fit in one payload."""


@dataclass(frozen=True, slots=True)
class Mark:
    """A position to which `Saga.undo_to` can roll back.

    Attributes:
        steps: The number of steps started before it.
        deferred: The number of calls that agents had deferred before it.
        calls: The number of undeclared calls before it.
    """

    steps: int
    deferred: int = 0
    calls: int = 0


async def roll_back_to_mark(context: SagaContext, mark: Mark) -> list[Record]:
    """Implement `Saga.undo_to`, and return the undone records, newest first."""
    context.extension.drop_deferred(mark.deferred)
    records = select_undoable(context.steps.records[mark.steps :])
    calls = context.passed_calls.list_undeclared(since=mark.calls)
    await roll_back_records(context, records)
    note_passed_calls(context, records, calls)
    raise_if_cancelled()
    return sort_newest_first(records)


def select_undoable(records: Iterable[Record]) -> list[Record]:
    """Return the steps that may have an effect, or that have failed and may yet be called again by an operator."""
    return [
        record
        for record in records
        if not _is_cleared(record) or (record.running and Patch.UNDO_FAILED_STEPS.is_active())
    ]


def note_passed_calls(context: SagaContext, records: list[Record], calls: Iterable[str]) -> None:
    """Make the alerts about a partial rollback's undeclared calls due, if it has undone a step."""
    if count_by_status(records).undone:
        context.passed_calls.mark_passed(calls)


async def roll_back_records(context: SagaContext, records: list[Record]) -> None:
    """Undo steps of an open saga, or stop it and raise `RollbackIncomplete`.

    The steps of any child sagas among `records` are appended to that list.
    """
    if unresolved := await run_shielded(roll_back_steps(context, records, None)):
        raise stop_saga(context, unresolved)


async def wait_for_rollbacks(context: SagaContext) -> None:
    """Wait for the savepoints that are being rolled back in the background, and raise a takeover that they met."""
    await context.rollbacks.wait_for_tasks()
    context.rollbacks.raise_task_errors()


async def roll_back_steps(
    context: SagaContext,
    records: list[Record],
    cause: BaseException | None,
    *,
    unless: Callable[[], bool] = lambda: False,
) -> list[Record]:
    """Undo some steps while the saga stays open, and return those that remain outstanding.

    No-ops are also checked against the ledger, which alone has the result of every attempt. Nothing is done if the saga
    is closed or stopped.

    Args:
        context: The saga.
        records: The steps to undo. The steps of any child sagas among them are appended to this list.
        cause: The error that caused the rollback, or None if the workflow has asked for it.
        unless: Checked once the lock is held. True skips the rollback, because an outer savepoint's covers it.
    """
    async with context.undo_lock:
        if context.progress.is_closed or context.progress.stop_reason or unless():
            return []
        await _unwind.cancel_steps_and_wait(context, records)
        context.local_activities.require_regular_activity()
        context.rollbacks.set_reason(
            UndoReason(kind="rolled_back")
            if cause is None
            else _undo_reason.describe_undo_reason(context, cause)
        )
        for child in [record for record in records if record.is_saga and record.state not in CLEARED_STATES]:
            outstanding = await _unwind.begin_child_unwind(context, child.step, child.seq)
            context.steps.replace_child_checkpoint(child.step, outstanding)
            records += outstanding
        _unwind.mark_child_records_undone(records)
        newest_first = sort_newest_first(records)
        for start in range(0, len(newest_first), _UNDO_ORDER_PAGE):
            page = newest_first[start : start + _UNDO_ORDER_PAGE]
            await _read_undo_order(context, [record for record in page if not _is_cleared(record)])
            await _unwind.undo_in_order(context, page, whole=False, skip=_is_cleared)
    return [record for record in records if not has_no_outstanding_effect(record)]


def stop_saga(context: SagaContext, unresolved: list[Record]) -> RollbackIncomplete:
    """Reject further steps and the commit, and return the error to raise."""
    failure = RollbackIncomplete({record.step: format_unresolved_state(record) for record in unresolved})
    context.progress.reject_further_steps(failure.message)
    return failure


def _is_cleared(record: Record) -> bool:
    return record.state in CLEARED_STATES


async def _read_undo_order(context: SagaContext, records: list[Record]) -> None:
    """Load the steps' dependencies. Only the ledger has the resources that a tool found out while it ran."""
    if not (context.options.parallel_undo and len(records) > 1 and Patch.PARALLEL_UNDO.is_active()):
        return
    steps = tuple(record.step for record in records)
    params = ReadUndoOrderInput(saga=context.saga, epoch=context.epoch, steps=steps)
    result = await start_internal_activity(
        READ_UNDO_ORDER_ACTIVITY,
        params,
        f"{steps[0]}/undo-order",
        "find the steps that can be undone concurrently",
    )
    context.local_activities.reset_task_counters()
    for record in records:
        record.undo_order = result.orders.get(record.step)


def format_unresolved_state(record: Record) -> str:
    return f"is {record.state.value.replace('_', ' ')} ({record.error or 'no reason known'})"
