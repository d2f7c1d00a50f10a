"""Implements `Saga.undo`, and the parts that it shares with a plain call to a compensation.

In an open saga, the step is rolled back like those of a savepoint (`_undo_in_open_saga`). In a saga that has ended, the
ledger supplies the step, which a temporary context undoes (`_undo_in_ended_saga`). A saga that is ending is awaited.

This is workflow code. A change to its activities, tasks or waits can break the replay of a running workflow, and needs
a new `Patch`.
"""

import asyncio
from collections.abc import Coroutine
from typing import Any

from temporalio import workflow

from rescind._core.contract._errors import SagaRefused, UndoIncomplete
from rescind._core.contract._sentences import OTHER_RUN_ORIGIN
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.protocol._report import Outcome, Record, has_no_outstanding_effect
from rescind._core.protocol._saga_activities import REQUEST_UNDO_ACTIVITY, RequestUndoInput, RequestUndoResult
from rescind._core.protocol._states import CLEARED_STATES
from rescind._core.saga._block import SagaBlock
from rescind._core.saga._cancellation import redeliver_cancellation, run_shielded
from rescind._core.saga._partial_rollback import roll_back_records, select_undoable
from rescind._core.saga._patches import Patch
from rescind._core.saga._registry import ensure_registry
from rescind._core.saga._scheduling import start_internal_activity
from rescind._core.saga._stack import undo_in_reverse
from rescind._core.saga._state import SagaContext
from rescind._core.saga._system_workflows import open_reconciliation
from rescind._core.saga._ui_details import current_live_details
from rescind._core.saga._unwind import make_record_from_effect


async def undo_one_step(own: SagaBlock, step: object) -> None:
    """Implement `Saga.undo`. If `own` was never entered, it only names the saga."""
    registry = ensure_registry()
    block = registry.find_block(own.context.saga) or own
    name = await _resolve_step(block.context, step)
    block.context.reject_past_pivot(f"the undo of {name}", name)
    if block.context.key in registry.inherited.resumable:
        raise SagaRefused(f"{name} was not undone: its saga is still open. Enter the saga's block first")
    with redeliver_cancellation(), registry.hold_saga(block.context.saga, name) as lock:
        await run_shielded(_undo(block, name, lock))


async def _resolve_step(context: SagaContext, step: object) -> str:
    """Return the full name of a step, given its name or the handle of its call."""
    if isinstance(step, str):
        return _resolve_name(context, context.steps.qualify(step))
    task: Any = getattr(step, "step_task", step)
    started = context.step_tasks.steps_by_task
    if _is_task(task):
        # Conditions are checked once no task can run, so the task's step is starting by then.
        if task not in started:
            await workflow.wait_condition(lambda: task in started or not context.starting_steps.has_any)
        if name := started.get(task):
            return name
    raise SagaRefused(
        f"saga.undo was given a {type(step).__name__} that is not one step of this saga; nothing was undone. Pass the "
        "handle of an undoable call, or a step's name such as 'charge#1'"
    )


def _resolve_name(context: SagaContext, step: str) -> str:
    """Return the step that a name means. A step that is called again takes the number of the workflow's next call."""
    other = context.steps.find_renumbered(step)
    if other and Patch.UNDO_FAILED_STEPS.is_active():
        raise SagaRefused(
            f"{step} was not undone: an operator had a failed step called again, so the name can also mean {other}. "
            "Pass the handle of the call to saga.undo"
        )
    return _follow_repeats(context, step)


def _follow_repeats(context: SagaContext, step: str) -> str:
    latest = context.steps.follow_repeats(step)
    return latest if latest != step and Patch.UNDO_FAILED_STEPS.is_active() else step


def _is_task(value: object) -> bool:
    return isinstance(value, asyncio.Task)


async def _undo(block: SagaBlock, step: str, lock: asyncio.Lock) -> None:
    """Undo the step in its open saga. If that saga is ending, wait for its end and undo whatever remains."""
    context = block.context
    if block.hold_commit():
        context.progress.undos_after_commit.append(step)
    is_open = context.progress.task is not None and not context.progress.is_closed
    if is_open and await run_before_commit(context, _undo_in_open_saga(context, step)):
        return
    if context.progress.task is not None or block.progress.is_ending:
        await workflow.wait_condition(lambda: block.progress.has_ended)
    async with lock:
        await _undo_in_ended_saga(context, step)


async def run_before_commit[T](context: SagaContext, undo: Coroutine[Any, Any, T]) -> T:
    """Run an undo for which the saga's next step, commit or continue-as-new waits, whichever task makes it."""
    task = asyncio.ensure_future(undo)

    async def wait() -> None:  # only the caller receives the undo's error
        await workflow.wait([task])

    context.rollbacks.add_task(asyncio.ensure_future(wait()))
    return await task


async def _undo_in_open_saga(context: SagaContext, step: str) -> bool:
    """Roll back the step and return True, or return False if the whole saga began to be undone first."""
    step = _follow_repeats(context, step)  # it may have been called again since its name was resolved
    records = [record for record in context.steps.records if record.step == step]
    if not records:
        records = await _load_records(context, step)
    for record in records:
        is_irreversible = record.reversal is not None and record.reversal.compensate is None
        if record.stands and record.changed and is_irreversible:
            raise SagaRefused(f"{step} was not undone: {format_tool_name(record.tool)} is irreversible")
    context.rollbacks.withdraw_step(step)
    await roll_back_records(context, select_undoable(records))
    if all(record.state in CLEARED_STATES for record in records):
        return True
    if context.progress.is_closed:
        return False
    raise SagaRefused(f"{step} was not undone: {context.progress.stop_reason}")


async def _load_records(context: SagaContext, step: str) -> list[Record]:
    """Return the outstanding steps under this name that an earlier run or a child saga has made."""
    found = await _request_undo(context, step)
    known = {record.step: record for record in context.steps.records}
    standing = {context.steps.qualify(name) for name in context.make_checkpoint().standing()}
    if any(effect.step not in known and effect.step not in standing for effect in found.outstanding):
        raise SagaRefused(
            f"{step} was not undone: its child saga has not completed. Wait for the child first"
        )
    records = [
        known.get(effect.step) or make_record_from_effect(effect, OTHER_RUN_ORIGIN)
        for effect in found.outstanding
    ]
    for record in records:
        if record.step not in known and not context.progress.is_closed:
            context.steps.move_from_checkpoint(record)
    return records


async def _request_undo(context: SagaContext, step: str) -> RequestUndoResult:
    has_children = any(record.step == step and record.is_saga for record in context.steps.records)
    params = RequestUndoInput(saga=context.saga, step=step, is_known=has_children)
    found = await start_internal_activity(REQUEST_UNDO_ACTIVITY, params, None, f"prepare to undo {step}")
    if found.refusal:
        raise SagaRefused(f"{step} was not undone: {found.refusal}")
    return found


async def _undo_in_ended_saga(own: SagaContext, step: str) -> None:
    """Undo a step as the ledger has it, and copy the outcome to every record and report that this run keeps."""
    found = await _request_undo(own, step)
    records = [make_record_from_effect(effect, "after the saga block") for effect in found.outstanding]
    context = SagaContext.from_claimed_saga(own.saga, found.epoch, records, whole=False, queue=own.task_queue)
    if found.is_requested:
        current_live_details.set(None)  # the Web UI keeps showing the workflow's own sagas
        await undo_in_reverse(context, records, whole=False)
    own.steps.add_grades(context.steps.list_grades())
    ensure_registry().add_grades(own.saga, context.steps.list_grades())
    by_step = {record.step: record for record in records}
    for kept in (*own.steps.records, *ensure_registry().list_steps(own.saga)):
        if record := by_step.get(kept.step):
            kept.state = record.state
            kept.restoration = record.restoration
            kept.error = record.error
    if left := [record for record in records if not has_no_outstanding_effect(record)]:
        if found.is_requested:
            await open_reconciliation(
                own.saga,
                task_queue=own.task_queue,
                reference=own.options.reference,
                min_version=found.min_version,
            )
        listed = "; ".join(
            f"{item.step} is {item.state.value}: {item.error or 'see the ledger'}" for item in left
        )
        raise UndoIncomplete(
            f"{step} is NOT undone: {listed}. No other step was changed. See `rescind unresolved`",
            context.build_report(Outcome.INCOMPLETE, unwound=True),
        )
