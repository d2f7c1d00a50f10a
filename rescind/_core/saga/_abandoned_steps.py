"""Undoes the steps that took effect although their caller saw a failure or a timeout, or cancelled them.

For example, a workflow catches a charge's timeout and charges another card. The first charge must be refunded before
the second is made.

When `_is_cancelling` turns false decides in which workflow task the undo starts, so changing it needs a `Patch`.
"""

from temporalio import workflow

from rescind._core.contract._errors import StepFailed
from rescind._core.protocol._report import (
    Record,
)
from rescind._core.saga._cancellation import is_workflow_cancelled, run_shielded
from rescind._core.saga._partial_rollback import format_unresolved_state, roll_back_steps, wait_for_rollbacks
from rescind._core.saga._patches import Patch
from rescind._core.saga._rollback_state import SavepointScope, get_savepoint_scope
from rescind._core.saga._state import SagaContext
from rescind._core.saga._step import raise_if_cancelled
from rescind._temporal_compat import has_pending_commands, has_runnable_tasks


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
    if unresolved := await run_shielded(roll_back_steps(context, abandoned, cause)):
        steps = "; ".join(f"{record.step} {format_unresolved_state(record)}" for record in unresolved)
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
