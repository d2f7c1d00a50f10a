"""Partial rollbacks that keep the saga open: savepoints, marks and abandoned steps.

A savepoint tracks steps by task, because a position on the stack would include concurrent branches. For the same reason
it cannot span a continue-as-new. An incomplete rollback blocks all further steps, since a commit would seal unwanted
effects.

All three end in `_roll_back_steps`, which holds `undo_lock`, so that only one rollback or unwind runs at a time.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass
from types import TracebackType
from typing import Self

from temporalio import workflow

from rescind._core.contract._errors import RollbackIncomplete, StepFailed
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
from rescind._core.saga import _exit, _unwind
from rescind._core.saga._concurrency import is_workflow_cancelled, raise_if_evicted, run_shielded
from rescind._core.saga._model_calls import ModelCall, ModelResponse
from rescind._core.saga._patches import Patch
from rescind._core.saga._rollback_state import SavepointScope, get_savepoint_scope, set_savepoint_scope
from rescind._core.saga._scheduling import start_internal_activity
from rescind._core.saga._state import SagaContext
from rescind._core.saga._step import raise_if_cancelled
from rescind._temporal_compat import has_pending_commands, has_runnable_tasks

_UNDO_ORDER_PAGE = 200
"""The dependencies of this many steps fit in one payload."""


class Savepoint(AbstractAsyncContextManager["Savepoint"]):
    """A block whose steps are undone in reverse order if it fails. The failure then propagates.

    Catch the failure outside the block to try an alternative; later steps get new idempotency keys. Steps of concurrent
    tasks outside the block are unaffected. An enclosing `asyncio.timeout` also rolls the block back. Workflow
    cancellation undoes the whole saga instead.

    An exception that is not a workflow failure propagates immediately. If it is caught, the steps are undone in the
    background, and the saga's next step or commit waits for that. If not, the workflow pauses and nothing is undone.

    Raises:
        RollbackIncomplete: A step could not be undone or has an unknown outcome, so the saga cannot continue. The cause
            is the original failure.
        SagaTakenOver: This run lost ownership of the saga before the rollback finished.
        asyncio.CancelledError: The workflow was cancelled during the rollback, which still completed.
    """

    def __init__(self, stack: SagaContext) -> None:
        self._context = stack
        self._scope: SavepointScope | None = None
        self._model_call: ModelCall | None = None
        self._outer_source = ModelResponse.source.get()

    async def __aenter__(self) -> Self:
        """Open the savepoint. Nothing is scheduled or written."""
        self._scope = SavepointScope(self._context.saga)
        set_savepoint_scope(self._scope)
        self._context.rollbacks.open_savepoint(self._scope)
        # In a model's tool call, the whole savepoint counts as one reversible call, for which the irreversible calls of
        # the same response wait. For example, one tool books in a savepoint while another would send the confirmation.
        self._model_call = ModelCall.find(self._context)
        self._outer_source = ModelResponse.source.get()
        if self._model_call:
            self._model_call.begin_delegation()
            inner = ModelResponse()  # the block's own calls must not wait for the block
            ModelResponse.source.set(lambda: inner)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Undo the block's steps if it failed."""
        scope = self._scope
        assert scope is not None  # noqa: S101  (set by __aenter__)
        if isinstance(error, GeneratorExit):  # garbage-collected outside the workflow event loop
            return
        raise_if_evicted()
        cause = None if error is None else _exit.classify_exit(error, committed=False)
        self._context.rollbacks.close_savepoint(scope)
        set_savepoint_scope(scope.previous)
        if self._model_call:
            self._model_call.end_delegation(self._context, has_failed=error is not None)
            ModelResponse.source.set(self._outer_source)
        if isinstance(cause, BaseException) and not _is_workflow_cancellation(cause):
            # A failure, or a cancellation of only this task: undo the steps before the error propagates.
            scope.rolled_back = True
            await self._roll_back(scope, cause)
            raise_if_cancelled()
        elif error is not None and cause is _exit.ExitAction.LEAVE and _exit.should_undo_if_caught(error):
            # Any other exception may be a bug, which must undo nothing. If it fails the workflow task, Temporal
            # discards the commands of this background rollback.
            scope.rolled_back = True
            self._context.rollbacks.add_task(
                asyncio.ensure_future(self._roll_back_quietly(scope, _exit.to_failure(error)))
            )
        else:
            # The block has succeeded, or the error concerns the whole saga, as the workflow's cancellation does.
            scope.exited = True
            if isinstance(cause, BaseException) and asyncio.current_task() is self._context.progress.task:
                asyncio.get_running_loop().call_soon(self._roll_back_if_cancellation_caught, scope, cause)

    def _roll_back_if_cancellation_caught(self, scope: SavepointScope, cause: BaseException) -> None:
        """Roll back the savepoint if the workflow's cancellation was caught inside the saga block.

        This runs at the task's next `await`. If the cancellation has left the saga block by then, the whole saga is
        being undone instead.
        """
        if not self._context.progress.is_closed and _exit.should_undo_if_caught(cause):
            self._context.rollbacks.add_task(asyncio.ensure_future(self._roll_back_quietly(scope, cause)))

    async def _roll_back_quietly(self, scope: SavepointScope, cause: BaseException) -> None:
        with suppress(RollbackIncomplete):  # it has stopped the saga, so the next step or commit reports it
            await self._roll_back(scope, cause)

    async def _roll_back(self, scope: SavepointScope, cause: BaseException) -> None:
        rollback = _roll_back_steps(
            self._context, scope.records, cause, unless=lambda: scope.is_outer_rolled_back
        )
        unresolved = await run_shielded(rollback)
        _note_passed_calls(self._context, scope.records, scope.undeclared_calls)
        if unresolved:
            raise _stop_saga(self._context, unresolved) from cause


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
    records = [record for record in context.steps.records[mark.steps :] if record.state not in CLEARED_STATES]
    calls = context.passed_calls.list_undeclared(since=mark.calls)
    await roll_back_records(context, records)
    _note_passed_calls(context, records, calls)
    raise_if_cancelled()
    return sort_newest_first(records)


def _note_passed_calls(context: SagaContext, records: list[Record], calls: Iterable[str]) -> None:
    """Make the alerts about a partial rollback's undeclared calls due, if it has undone a step."""
    if count_by_status(records).undone:
        context.passed_calls.mark_passed(calls)


async def roll_back_records(context: SagaContext, records: list[Record]) -> None:
    """Undo steps of an open saga, or stop it and raise `RollbackIncomplete`.

    The steps of any child sagas among `records` are appended to that list.
    """
    if unresolved := await run_shielded(_roll_back_steps(context, records, None)):
        raise _stop_saga(context, unresolved)


async def wait_for_rollbacks(context: SagaContext) -> None:
    """Wait for the savepoints that are being rolled back in the background, and raise a takeover that they met."""
    await context.rollbacks.wait_for_tasks()
    context.rollbacks.raise_task_errors()


async def undo_abandoned_steps(context: SagaContext, *, patch: Patch) -> None:
    """Undo steps that took effect although their caller saw a failure or timeout, or cancelled them.

    This runs before each step that writes, each child saga and the commit, so that nothing can replace those steps
    while they are applied. If one cannot be undone, the saga is stopped. `patch` is the one that added the caller's use
    of this function.
    """
    await wait_for_rollbacks(context)
    if context.progress.is_committed or is_workflow_cancelled():
        return
    cancelled: list[Record] = []
    may_have_cancelled = not context.progress.is_closed and context.may_have_cancelled_steps()
    if may_have_cancelled and Patch.UNDO_CANCELLED_STEPS.is_active():
        await _wait_for_cancellations(context)
        cancelled = context.step_tasks.list_cancelled_steps()
    by_step = {record.step: record for record in (*context.step_tasks.get_abandoned_steps(), *cancelled)}
    abandoned = list(by_step.values())  # a step may be in both lists
    if not abandoned or not patch.is_active():  # older runs did not undo at this point
        return
    message = abandoned[0].error or "the step was cancelled after it had taken effect"
    cause = StepFailed(message, step=abandoned[0].step, absent=False)
    if unresolved := await run_shielded(_roll_back_steps(context, abandoned, cause)):
        steps = "; ".join(f"{record.step} {_format_unresolved_state(record)}" for record in unresolved)
        context.progress.reject_further_steps(
            f"a failed or cancelled step took effect and could not be undone: {steps}. An operator must resolve it"
            + ("" if context.outstanding_pivot else "; the other steps are undone when the saga block exits")
        )
    raise_if_cancelled()


async def _wait_for_cancellations(context: SagaContext) -> None:
    """Wait until the cancelled steps and savepoints, and any running undo, have ended."""
    scope = get_savepoint_scope(context.saga)
    # The first wait is unconditional. It lets the other tasks run, so that their cancellations reach the steps.
    await workflow.wait_condition(lambda: not _is_cancelling(context, scope))
    while _is_cancelling(context, scope):  # another condition has woken a task at the same time
        await workflow.wait_condition(lambda: not _is_cancelling(context, scope))


def _is_cancelling(context: SagaContext, own: SavepointScope | None) -> bool:
    """Return whether a cancelled step or savepoint, or an undo, has yet to end. Call it once no task can run.

    `own` is the savepoint scope of the task that waits.
    """
    if context.progress.is_closed:
        return False
    is_undoing = context.undo_lock.locked() or context.rollbacks.is_any_running
    if is_undoing or context.rollbacks.unrecorded_calls or context.step_tasks.has_running_cancelled_step():
        return True
    if own and own.is_cancelled:  # the cleanup of a savepoint must not wait for that savepoint
        return False
    if not any(scope.is_cancelled for scope in context.rollbacks.open_savepoints):
        return False
    # Wait for a cancelled savepoint only while something can still happen. In an idle workflow, it has ignored its
    # cancellation, and may itself be waiting for the caller.
    return has_pending_commands() or has_runnable_tasks()


async def _roll_back_steps(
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
            UndoReason(kind="rolled_back") if cause is None else _unwind.describe_undo_reason(context, cause)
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


def _stop_saga(context: SagaContext, unresolved: list[Record]) -> RollbackIncomplete:
    """Reject further steps and the commit, and return the error to raise."""
    failure = RollbackIncomplete({record.step: _format_unresolved_state(record) for record in unresolved})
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


def _is_workflow_cancellation(cause: BaseException) -> bool:
    return isinstance(cause, asyncio.CancelledError) and is_workflow_cancelled()


def _format_unresolved_state(record: Record) -> str:
    return f"is {record.state.value.replace('_', ' ')} ({record.error or 'no reason known'})"
