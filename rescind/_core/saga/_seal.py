"""Seals a committed saga, in one of the three ways that `_SealMode` describes.

A rejected seal returns its error instead of raising it, and `SagaBlock` then unwinds with that error as the cause.

Histories record the activity IDs in this module, and every `Patch` or `Marker` check, so replay depends on their order.
"""

import asyncio
from contextlib import suppress
from enum import Enum

from temporalio import workflow
from temporalio.exceptions import ActivityError, ApplicationError

from rescind._core.contract._errors import (
    SagaRefused,
    get_cause_message,
    get_failure_type,
    raise_if_taken_over,
)
from rescind._core.contract._models import UndoReason
from rescind._core.protocol._keys import (
    SagaId,
    seal_digest,
)
from rescind._core.protocol._payloads import SagaRef, SealInput
from rescind._core.protocol._saga_activities import (
    COMMIT_ACTIVITY_ID,
    FIND_UNCLAIMED_STEPS_ACTIVITY,
    HAS_COMMITTED_ACTIVITY,
    SEAL_ACTIVITY,
)
from rescind._core.protocol._status import SagaStatus
from rescind._core.saga._local_activities import WORKFLOW_CACHE_EXTERN_FUNCTION, are_quick_steps_enabled
from rescind._core.saga._patches import Marker, Patch
from rescind._core.saga._scheduling import start_internal_activity
from rescind._core.saga._stack import undo_in_reverse
from rescind._core.saga._state import SagaContext
from rescind._core.saga._ui_details import append_grades
from rescind._core.saga._unwind import make_record_from_effect
from rescind._temporal_compat import has_runnable_tasks


class _SealMode(Enum):
    """How a root saga is sealed.

    Attributes:
        LOCAL: A local activity seals it in the workflow task that completes the workflow, which adds one event.
        PROVISIONAL: A regular activity seals it, and a cancellation that arrives with the result still undoes it.
        FINAL: A regular activity seals it and makes the commit final.
    """

    LOCAL = "local"
    PROVISIONAL = "provisional"
    FINAL = "final"


async def seal_saga(context: SagaContext, *, is_commit_held: bool = False) -> BaseException | None:
    """Seal the saga: the ledger verifies its applied steps and accepts no more. If that fails, return the error.

    `is_commit_held` means that code has run after a final commit. A child saga is sealed with its root.
    """
    if is_commit_held:
        # A step that follows the commit is about to be rejected, and must not prevent the seal.
        await workflow.wait_condition(lambda: not context.starting_steps.has_any)
    if dropped := await find_dropped_steps(context):
        return SagaRefused(
            f"the saga can't be committed: {', '.join(dropped)} was started but not awaited, and has not run. Await "
            "every step before `saga.commit()`"
        )
    await context.rollbacks.wait_for_tasks()
    if context.parent is not None:
        context.set_headline(f"{SagaStatus.DONE.describe(context.steps.list_grades())}, as a child saga")
        return None
    mode = _SealMode.FINAL if is_commit_held else _choose_seal_mode(context)
    context.progress.choose_seal(is_recorded=mode is not _SealMode.LOCAL)
    if mode is _SealMode.LOCAL:
        await context.local_activities.end_task_if_required()
    if mode is _SealMode.PROVISIONAL:
        return await _seal_provisionally(context)
    return await _seal_claimed_steps(context, final=context.progress.is_commit_final)


def _choose_seal_mode(context: SagaContext) -> _SealMode:
    """Choose how to seal a root saga at its block's exit. This may write a marker."""
    if not must_record_before_seal(context):
        return _SealMode.LOCAL
    # A cancellation that was sent during quick steps arrives only with the seal's result, and must still undo the
    # saga. So a final commit after quick steps is sealed provisionally first, except past a pivot.
    may_hide_cancellation = context.local_activities.was_used and not context.steps.declared_pivot
    if context.progress.is_commit_final and not may_hide_cancellation:
        return _SealMode.FINAL
    return _SealMode.PROVISIONAL


async def _seal_provisionally(context: SagaContext) -> BaseException | None:
    """Seal the saga so that it can still be undone, and then record a final commit with a local activity.

    Returns:
        The cause for an unwind if the ledger rejects either, or the workflow was cancelled or began to close during
            the first. Otherwise None.
    """
    was_cancelled = workflow.cancellation_reason() is not None
    if error := await _seal_claimed_steps(context, final=False):
        return error
    interruption = context.progress.abort_cause
    if not was_cancelled and workflow.cancellation_reason() is not None:
        interruption = asyncio.CancelledError(workflow.cancellation_reason())
    if not context.progress.is_commit_final:
        return interruption
    is_local = Patch.COMMIT_LOCALLY.is_active()
    if interruption and not (is_local and await _has_committed(context)):
        return interruption
    return await _run_seal(context, COMMIT_ACTIVITY_ID, final=True, is_local=is_local)


async def _has_committed(context: SagaContext) -> bool:
    """Return whether a discarded workflow task has recorded the commit, so that an interruption comes too late."""
    ref = SagaRef(saga=context.saga, epoch=context.epoch)
    return await start_internal_activity(HAS_COMMITTED_ACTIVITY, ref, "check-commit", "check for the commit")


async def _seal_claimed_steps(context: SagaContext, *, final: bool) -> Exception | None:
    """Run the seal. If steps that this run does not know prevent it, undo them and run it again."""
    error = await _run_seal(context, "seal", final=final)
    if error and await _undo_unclaimed_steps(context, error):
        return await _run_seal(context, "seal-2", final=final)
    return error


async def commit_earlier_saga() -> None:
    """Finalize the commit of the saga without a key, which an earlier block or run has sealed. Only log a failure."""
    info = workflow.info()
    saga = str(SagaId(info.workflow_id, info.first_execution_run_id))
    params = SealInput(saga=saga, epoch=0, digest="", table=[], final=True)
    try:
        await start_internal_activity(SEAL_ACTIVITY, params, COMMIT_ACTIVITY_ID, "make the commit final")
    except ActivityError as error:
        workflow.logger.error(f"the commit of {saga} could not be made final: {get_cause_message(error)}")


async def release_locks(context: SagaContext) -> None:
    """Release any locks of a saga whose final commit was recorded inside its block, by a seal without a digest."""
    params = SealInput(saga=context.saga, epoch=context.epoch, digest="", table=[], final=True)
    with suppress(ActivityError):  # an operator is undoing the saga, which releases them
        await start_internal_activity(SEAL_ACTIVITY, params, "release", "release the saga's locks")


def must_record_before_seal(context: SagaContext) -> bool:
    """Return whether the seal must be a regular activity, which runs only once the history has the decision.

    A local seal saves a workflow task, but Temporal can discard the task in which it ran. That is harmless only if the
    seal can still be undone, every step is in the history, and no new event can make a repeated task take another path.
    """
    if context.key:
        return True
    is_needed = (
        context.progress.is_commit_final or context.local_activities.was_used or context.can_receive_events()
    )
    # On a worker without a workflow cache, the SDK could drop the local activity.
    is_needed |= WORKFLOW_CACHE_EXTERN_FUNCTION not in workflow.extern_functions()
    # On replay only the marker counts, so that adding or removing a handler stays a compatible change.
    return (is_needed or workflow.unsafe.is_replaying()) and Marker.RECORD_BEFORE_SEAL.is_active()


async def _run_seal(
    context: SagaContext, activity_id: str, *, final: bool, is_local: bool = False
) -> Exception | None:
    """Close the saga to new steps and run the seal activity once. Return its error, but raise `SagaTakenOver`.

    With `is_local`, the activity is local although an earlier, regular one has sealed the saga.
    """
    await context.rollbacks.wait_for_tasks()
    keys = context.get_applied_keys()
    context.set_headline("done")
    info = workflow.info()
    was_reset = info.run_id != info.original_execution_run_id
    window = context.options.undo_within
    params = SealInput(
        saga=context.saga,
        epoch=context.epoch,
        digest=seal_digest(keys),
        table=append_grades(context.render_table("done"), context.steps.list_grades()),
        final=final,
        untracked_calls=tuple(context.untracked_calls),
        keeps_locks=not context.progress.has_left_block,
        is_provisional=context.progress.is_commit_final and not final,
        reference=context.options.reference,
        original_run_id=info.original_execution_run_id if was_reset else None,
        shared_notices=context.passed_calls.take_notices(context.saga, context.options.reference),
        undo_within=None if window is None else window.total_seconds(),
        undos=tuple(context.progress.undos_after_commit),
    )
    context.progress.begin_seal(keeps_locks=params.keeps_locks)
    summary = f"done: {len(keys)} steps applied"
    local = is_local
    if not context.progress.has_recorded_seal:
        local = True
        activity_id = "seal"  # histories have this ID even for a second such seal, and replay compares it
    try:
        await start_internal_activity(SEAL_ACTIVITY, params, activity_id, summary, local=local)
    # A local activity's failure is not wrapped in an ActivityError.
    except (ActivityError, ApplicationError) as error:
        raise_if_taken_over(error)
        cause = None if local else error.cause
        return cause if isinstance(cause, ApplicationError) else error
    return None


async def _undo_unclaimed_steps(context: SagaContext, error: Exception) -> bool:
    """Undo the quick steps of a discarded workflow task that this run did not repeat. Return whether there were any."""
    is_possible = get_failure_type(error) == "SealRefused" and are_quick_steps_enabled()
    if not is_possible or not Patch.UNDO_UNCLAIMED_QUICK_STEPS.is_active():
        return False
    summary = "find the steps of a discarded workflow task"
    unclaimed = await start_internal_activity(
        FIND_UNCLAIMED_STEPS_ACTIVITY, context.make_unwind_input(), "unclaimed", summary
    )
    known = {record.step for record in context.steps.records}
    origin = "from a discarded workflow task"
    records = [
        make_record_from_effect(effect, origin) for effect in unclaimed.standing if effect.step not in known
    ]
    context.steps.push_all(records)
    context.rollbacks.set_reason(UndoReason(kind="abandoned", message="its workflow task was discarded"))
    await undo_in_reverse(context, records, whole=False)
    return bool(records)


async def find_dropped_steps(context: SagaContext) -> list[str]:
    """Return the steps that the block started but did not await, and that had not run by the commit or continue-as-new.

    Call it once per saga and run. Finding them means yielding to the other tasks, which a saga without a key does only
    if it may have such a step. That guess reads the SDK's state, so a marker records it, and replay follows the marker.
    """
    is_possible = (
        workflow.unsafe.is_replaying()
        or has_runnable_tasks(context.starting_steps.commit_callback)
        or context.starting_steps.get_dropped()
    )
    # A saga with a key always waits, and needs no marker.
    must_wait = context.key or (is_possible and Marker.REJECT_UNAWAITED_STEPS.is_active())
    if not must_wait:
        return []
    await workflow.wait_condition(lambda: True)  # conditions are checked once no task can run
    return context.starting_steps.get_dropped()
