"""Runs a workflow's own call to a compensation as the undo of its step, with the call's options and errors.

For example, a workflow calls `refund("pay_2")` in an `except` clause, which is the call that a rollback would make.
These rules then apply:

- The saga cannot commit until the call has succeeded.
- Between a pivot and the commit, the call raises `SagaRefused` if it would undo the pivot or an earlier step.
- The call keeps its retry policy. If a retry may have refunded twice, the report marks the undo as `unverified`.
- After a lost response, the call is repeated only if a rollback would repeat it. It waits for late requests for at most
  half of its Schedule-To-Close timeout, and returns None if the lookup shows that the lost call has worked.
- The call's timeout is raised to the step's `undo_timeout` if that is longer.
- A cancellation or rollback stops the call's retries, but lets a running attempt finish.
- A call to an activity in another service gets no heartbeat timeout. A Nexus operation gets the step's `undo_timeout`
  and `undo_retries` instead of the call's options.

This is workflow code, so a change to the commands that it issues needs a new `Patch`. `compat/_legacy_compensation.py`
also calls `run_as_compensation`, for the histories of earlier releases.
"""

import asyncio
from dataclasses import replace
from datetime import timedelta

from temporalio import workflow
from temporalio.common import Priority, RetryPolicy
from temporalio.exceptions import (
    ActivityError,
    ApplicationError,
    RetryState,
    is_cancelled_exception,
)
from temporalio.worker import StartActivityInput, StartLocalActivityInput

from rescind._core.adapters._result_checks import find_returned_failure
from rescind._core.adapters._step_kind import is_remote_tool
from rescind._core.contract._errors import get_cause_message, raise_if_taken_over
from rescind._core.contract._models import Grade, Restoration
from rescind._core.contract._tool import ATTEMPT_OVERHEAD
from rescind._core.own_undo._outbound_call import OutboundCall
from rescind._core.protocol import _saga_activities as activities
from rescind._core.protocol._payloads import ExplicitUndoResult, UndoInput, UndoSpec
from rescind._core.protocol._report import Record
from rescind._core.protocol._states import RecordState
from rescind._core.saga._intercepted_call import ActivityCallInput, rebuild_activity_error
from rescind._core.saga._scheduling import (
    start_activity_with_undo_options,
    start_saga_activity,
)
from rescind._core.saga._state import SagaContext
from rescind._core.saga._step import read_failed_attempt


async def compensate_if_open(
    context: SagaContext, record: Record, call: OutboundCall
) -> ExplicitUndoResult | None:
    """Run the call as the step's undo, or return None if a rollback has undone the step or is going to."""
    if context.progress.is_closed:
        return None
    async with context.undo_lock:
        # Only the workflow's own call can have failed without stopping the saga.
        is_retry = (
            call.keeps_options
            and record.state in (RecordState.UNDOING, RecordState.STUCK)
            and not context.progress.stop_reason
        )
        if context.progress.is_closed or not (is_retry or record.state is RecordState.APPLIED):
            return None
        if call.keeps_options and call.is_cancelled:
            raise asyncio.CancelledError
        try:
            return await run_as_compensation(context, record, call)
        except ActivityError as error:
            was_stopped = is_cancelled_exception(error) or error.retry_state is RetryState.CANCEL_REQUESTED
            if call.keeps_options and was_stopped and not call.is_cancelled:
                return None  # the rollback takes over
            raise


async def run_as_compensation(context: SagaContext, record: Record, call: OutboundCall) -> ExplicitUndoResult:
    """Undo a step of an open saga with the call's arguments. Fail or return as the call would."""
    spec = record.reversal
    assert spec is not None  # noqa: S101  (the step has a declaration)
    params = UndoInput(
        **context.make_step_ref(record).model_dump(),
        whole=False,
        arguments=call.encode().arguments,
        was_delivered=context.step_tasks.was_delivered(record),
    )
    record.undoings += 1
    context.set_state(record, RecordState.UNDOING)
    # None for a Nexus operation and for a call without `keeps_options`, which get the options of the step's undo.
    own = call.activity if call.keeps_options else None
    name = str(spec.compensate)
    activity_id = f"{record.step}/undo"
    summary = spec.format_label(record.summary)
    try:
        if own is None:
            result = await start_activity_with_undo_options(
                name,
                params,
                ExplicitUndoResult,
                activity_id,
                summary,
                reversal=spec,
                queue=context.task_queue,
            )
        else:
            handle = _start_with_call_options(name, params, activity_id, summary, own, undo=spec)
            await workflow.wait_condition(
                lambda: handle.done() or call.is_cancelled or context.progress.is_closed
            )
            handle.cancel()  # ends the retries, but the worker lets a running attempt finish
            result = await handle
    except ActivityError as error:
        raise_if_taken_over(error)
        # After a call with its own options, the step stays `undoing`, so that another call or the rollback can retry.
        is_stuck = own is None or read_failed_attempt(error).state is RecordState.STUCK
        context.set_state(
            record, RecordState.STUCK if is_stuck else RecordState.UNDOING, error=get_cause_message(error)
        )
        # If the compensation returned its error as a value, the caller gets that value.
        if returned := find_returned_failure(error):
            return ExplicitUndoResult(
                grade=Grade.UNVERIFIED, detail="the step is stuck", value=returned["value"]
            )
        plain = rebuild_activity_error(error, call.activity) if call.activity else error
        if isinstance(own, StartLocalActivityInput) and isinstance(plain.cause, ApplicationError):
            raise plain.cause from plain.cause.__cause__  # Temporal does not wrap it
        raise plain from plain.__cause__
    record.restoration = Restoration(grade=result.grade, detail=result.detail)
    context.set_state(record, RecordState.UNDONE)
    return result


def _start_with_call_options(
    name: str,
    params: UndoInput,
    activity_id: str,
    summary: str,
    call: ActivityCallInput,
    *,
    undo: UndoSpec,
) -> workflow.ActivityHandle[ExplicitUndoResult]:
    """Start the step's undo activity with the options of the workflow's call.

    Temporal gets neither the limit on attempts nor the Schedule-To-Close timeout, because they must not end a running
    compensation or its verification. They travel in `CallOptions`, and `_explicit_undo.py` enforces them.
    """
    policy = call.retry_policy or RetryPolicy()
    total = call.schedule_to_close_timeout
    timeouts = [timeout for timeout in (call.start_to_close_timeout, total) if timeout]
    own_timeout = min(timeouts) + ATTEMPT_OVERHEAD
    regular = call if isinstance(call, StartActivityInput) else None
    # The activity only waits for a remote compensation, and so does not receive its heartbeats.
    heartbeat = regular.heartbeat_timeout if regular and not is_remote_tool(params.tool) else None
    options = activities.CallOptions(
        tries=policy.maximum_attempts,
        has_own_heartbeats=heartbeat is not None,
        final_types=tuple(policy.non_retryable_error_types or ()),
        schedule_to_close=total,
        activity_id=call.activity_id,
    )
    return start_saga_activity(
        name,
        activities.CompensateInput(**dict(params), options=options),
        ExplicitUndoResult,
        activity_id,
        call.summary or summary,
        # The rollback would repeat an attempt that a shorter timeout had cut off.
        start_to_close=max(own_timeout, timedelta(seconds=undo.start_to_close)),
        retries=replace(policy, maximum_attempts=0),
        task_queue=undo.queue,
        schedule_to_start_timeout=call.schedule_to_start_timeout or total,
        heartbeat_timeout=heartbeat,
        priority=regular.priority if regular else Priority.default,
    )
