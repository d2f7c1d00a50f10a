"""The saga pattern itself: a stack of steps, and a loop that undoes them in reverse.

The `finally` of `run_block` in `_block.py` reaches the loop through `SagaBlock.exit` and `unwind_saga`. They first wait
for the running steps and record the decision in the ledger, and afterwards store the report.

The repository's README quotes `push_step`, `run_block` and `undo_in_reverse`, and a test compares the quotations.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta

from temporalio import workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError

from rescind._core.contract._errors import get_cause_message, raise_if_taken_over
from rescind._core.contract._models import Restoration
from rescind._core.protocol._payloads import EFFECT_REMAINS_FAILURE_TYPE, LateLook, UndoInput
from rescind._core.protocol._report import Record, sort_newest_first
from rescind._core.protocol._states import CLEARED_STATES, RecordState
from rescind._core.saga import _scheduling, _step
from rescind._core.saga._cancellation import wait_shielded
from rescind._core.saga._patches import Patch
from rescind._core.saga._state import SagaContext


def push_step(context: SagaContext, record: Record) -> None:
    """Push a step before its activity is scheduled, so that it is undone even if its response is lost."""
    context.steps.push(record)
    context.announce_step(record)


async def undo_in_reverse(context: SagaContext, stack: Sequence[Record], *, whole: bool) -> None:
    """Undo the steps, last started first. `whole` is False if the saga stays open, as after a savepoint."""
    for record in sort_newest_first(stack):
        if record.state not in CLEARED_STATES:
            await undo_step(context, record, whole=whole)
    await verify_postponed_steps(context, stack, whole=whole)


async def verify_postponed_steps(context: SagaContext, stack: Sequence[Record], *, whole: bool) -> None:
    """Finish each undo that only waits to see whether its effect appears late.

    `undo_step` postpones that wait and leaves the step `UNDOING`. The wait comes after all other compensations, because
    those may be urgent: an earlier step may be an order that can be cancelled only for seconds.
    """
    compensated = sort_newest_first(record for record in stack if record.undoings)
    for record in compensated:
        if record.state is RecordState.UNDOING:
            # The lookup of any but the oldest step may need something that has been undone since.
            late_look = LateLook.WAIT if record is compensated[-1] else LateLook.AFTER_EARLIER_STEPS
            await undo_step(context, record, whole=whole, allow_local=False, late_look=late_look)


async def undo_step(
    context: SagaContext,
    record: Record,
    *,
    whole: bool,
    allow_local: bool = True,
    late_look: LateLook = LateLook.POSTPONE,
) -> None:
    """Undo one step. If that fails, leave the step to an operator and return, so that the loop continues.

    Args:
        context: The step's saga.
        record: The step, whose state this function updates.
        whole: False if only some of the saga's steps are undone, as after a savepoint.
        allow_local: Whether the compensation may run as a local activity.
        late_look: What to do if the undo only waits to see whether its effect appears late. With `POSTPONE`, the
            caller must call `verify_postponed_steps` afterwards. A partial rollback leaves it to `rescind.LastLook`.
    """
    if not whole:  # the wait would hold up the saga's fallback, or the undo of the steps outside a savepoint
        late_look = LateLook.SKIP

    async def settle_and_compensate() -> None:
        if record.state is RecordState.INTENDED:  # the step may or may not have taken effect
            await _step.settle_step(context, record)
        if _step.needs_undo(record, whole=whole):
            await _run_compensation(
                context, record, whole=whole, allow_local=allow_local, late_look=late_look
            )

    # The workflow's own call to a compensation may be for this step. The ledger must know it first, or both would run.
    await wait_shielded(lambda: not context.rollbacks.unrecorded_calls)
    try:
        await _step.run_on_step_queue(context, record, settle_and_compensate)
    except ActivityError as error:  # the retries are exhausted, or another attempt could not succeed
        raise_if_taken_over(error)
        if _is_postponement(error) and Patch.POSTPONE_LAST_LOOK.is_active():
            return  # `verify_postponed_steps` finishes this undo
        state = RecordState.IN_DOUBT if record.state is RecordState.INTENDED else RecordState.STUCK
        context.set_state(record, state, error=get_cause_message(error))
    _step.log_undo_result(record)


def _is_postponement(error: ActivityError) -> bool:
    """Return whether the undo chose to end. A retryable `EffectRemains` gets here if the run is about to time out."""
    cause = error.cause
    if not isinstance(cause, ApplicationError):
        return False
    return cause.type == EFFECT_REMAINS_FAILURE_TYPE and cause.non_retryable


async def _run_compensation(
    context: SagaContext, record: Record, *, whole: bool, allow_local: bool, late_look: LateLook
) -> None:
    undo = record.reversal
    reason = None if whole else context.rollbacks.reason
    params = UndoInput(
        **context.make_step_ref(record).model_dump(),
        whole=whole,
        why=reason,
        was_delivered=None if whole else context.step_tasks.was_delivered(record),
        late_look=late_look,
        run_ends_at=find_run_end(),
    )
    if undo is None or undo.compensate is None:
        await _step.mark_not_undoable(context, record, params)
        return
    record.undoings += 1
    context.set_state(record, RecordState.UNDOING)
    local = allow_local and context.local_activities.should_undo_locally(
        record.step, undo, context.task_queue
    )
    suffix = f"-{record.undoings}" if record.undoings > 1 else ""
    handle = _scheduling.start_saga_activity(
        undo.compensate,
        params,
        Restoration,
        activity_id=f"{record.step}/undo{suffix}",  # replay compares this, and `reports/` and `resume/` parse it
        summary=undo.format_label(record.summary),
        # The backoff is the tool's `undo_retries`. The ledger counts the attempts, so that its own outage uses none,
        # and the activity fails as non-retryable after the last one.
        retries=RetryPolicy(
            initial_interval=timedelta(seconds=undo.first_wait),
            maximum_interval=timedelta(seconds=undo.longest_wait),
        ),
        local=local,
        **_scheduling.get_undo_options(undo, context.task_queue),
    )
    record.restoration = await context.local_activities.await_activity(
        handle, name=undo.compensate, local=local
    )
    # The ledger has stored the reason with this step. Later compensations name the step instead of repeating the reason
    # in the history.
    if reason:
        context.rollbacks.set_reason(record.step)
    context.set_state(record, RecordState.UNDONE)


def find_run_end() -> datetime | None:
    """Return when the workflow run times out, or None if it has no timeout."""
    info = workflow.info()
    timeout = info.run_timeout or info.execution_timeout
    # `workflow_start_time` precedes a start delay or a cron's wait, which the timeout does not include.
    return info.start_time + timeout if timeout else None
