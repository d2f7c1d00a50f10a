"""Turns a step's activities into the `RestoredStep` that `ledger/sql/failover.sql` merges with the ledger's row.

`fold_calls` describes the step's calls and lookups, and `describe_undo` one undo. Neither reads or writes the ledger:
`_step_timeline.py` decides which of their results it lacks.

A step's history records its version twice. The input has the workflow's version, which is all that an unfinished call
leaves. The result has the ledger's version, which takes precedence, because another release may have run the activity.
"""

from collections.abc import Sequence
from datetime import UTC, datetime

from pydantic import JsonValue

from rescind._core.contract._errors import TAKEN_OVER_FAILURE_TYPE, truncate_and_escape
from rescind._core.contract._models import Restoration, UndoReason
from rescind._core.contract._stored_texts import is_unrepeated_undo, was_not_started
from rescind._core.contract._tool import Risk
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._restore_calls import RestoredStep
from rescind._core.protocol._keys import get_application_queue, make_effect_key
from rescind._core.protocol._locks import BLOCKED_FAILURE_TYPE
from rescind._core.protocol._payloads import (
    RESULT_VERSION_KEY,
    UNKNOWN_TOOL_UNDO_SPEC,
    ForwardInput,
    SettleInput,
    StepResult,
    UndoInput,
)
from rescind._core.protocol._remote_calls import FINISH_REMOTE_ACTIVITY, BeginRemoteInput
from rescind._core.protocol._saga_activities import (
    CANCELLED_OUT,
    RECORD_EXPLICIT_UNDO_ACTIVITY,
    UNDONE_AFTER_COMMIT,
    MarkStuckInput,
)
from rescind._core.protocol._states import RecordState
from rescind._core.protocol._step_facts import StepOrigin
from rescind._core.temporal_reads._history_call import HistoryCall, Role
from rescind._core.temporal_reads._run_events import root_failure_message


def fold_calls(calls: Sequence[HistoryCall]) -> RestoredStep | None:
    """Return what the results of forward and settle activities prove. A timeout or a cancellation proves nothing."""
    step = None
    source = None
    for activity in calls:
        is_forward = activity.role is Role.FORWARD
        # A further forward activity, as after a reset, starts again if the step has no known effect.
        if step is None or (is_forward and step.state in (RecordState.INTENDED, RecordState.ABSENT)):
            if source is None or not _keeps_earlier_request(activity, source):
                source = activity
            step = _start_step(activity, source)
        result = activity.step_result
        match state := activity.reported_state:
            case RecordState.APPLIED if result:
                _apply_success(step, activity, result)
            case RecordState.INTENDED if is_forward and (begin := activity.remote_begin):
                step.attempt = (
                    begin.attempt or step.attempt
                )  # the remote call's outcome will name this number
            case RecordState.ABSENT | RecordState.IN_DOUBT:
                step.state = state
                step.error = _get_error(activity)
            case _:
                pass
    return step


def _keeps_earlier_request(call: HistoryCall, earlier: HistoryCall) -> bool:
    """Return whether the provider received the input of `earlier`, although a reset may have given `call` another.

    That needs proof that the ledger never admitted the call. A rejected retry may follow an attempt that was admitted.
    """
    failure = call.failure
    kind = failure.application_failure_info.type if failure else ""
    if kind == "KeyReused":
        return True
    if not isinstance(earlier.tool_input, ForwardInput):
        return False
    if not call.attempts:
        return True
    if call.attempts != 1:
        return False
    if kind == "RefusedByLedger":
        return call.reported_state is not RecordState.INTENDED  # which it reports only for an equal request
    # A takeover can also stop an attempt that has begun, so its message must say that this one had not.
    return failure is not None and kind == TAKEN_OVER_FAILURE_TYPE and was_not_started(failure.message)


def _start_step(activity: HistoryCall, source: HistoryCall) -> RestoredStep:
    """Describe a step from its first activity. A worker that has the tool replaces the placeholders later.

    `source` has the input that counts. It is an earlier activity only if `_keeps_earlier_request` says so.
    """
    scheduled = activity.scheduled
    run = activity.run
    is_forward = activity.role is Role.FORWARD
    params = source.tool_input if isinstance(source.tool_input, ForwardInput) else None
    request = params.request if params else None
    sensitive: JsonValue = [*params.sensitive] if params else []
    # All fields are masked as long as the tool is unknown.
    fields = tuple(request) if isinstance(request, dict) else ()
    queue = get_application_queue(scheduled.task_queue.name)
    origin = StepOrigin(
        task_queue=queue,
        workflow_id=run.workflow_id,
        run_id=run.run_id,
        workflow_type=run.workflow_type,
        activity_id=scheduled.activity_id,
        scheduled_at=activity.scheduled_at if is_forward else None,
        dropped_headers=tuple(sorted(scheduled.header.fields)),
        undo=UNKNOWN_TOOL_UNDO_SPEC.model_copy(update={"queue": queue, "sensitive": fields}),
        risk=Risk.HIGH,
    )
    timeout = scheduled.start_to_close_timeout.ToTimedelta().total_seconds()
    timeout += _get_remote_seconds(source)  # a remote call starts after the activity that records it
    step = RestoredStep(
        tool=source.step.tool if source.step else "",
        origin=origin.model_dump(mode="json") | {"sensitive": sensitive},
        request=request,
        activity_attempts=0 if was_blocked(activity) else activity.attempts,
        in_flight=max(0, timeout - seconds_since(activity.last_active)),
    )
    if params:
        step.recorded_version = params.version or None
        step.labels = params.labels
    return step


def _get_remote_seconds(activity: HistoryCall) -> float:
    """Return for how long the remote call may be in flight whose start or end the activity records, or 0."""
    if isinstance(activity.tool_input, BeginRemoteInput):
        return activity.tool_input.seconds
    finish = activity.read_input(FINISH_REMOTE_ACTIVITY)
    return finish.seconds if finish else 0


def _get_error(activity: HistoryCall) -> str | None:
    if activity.failure:
        return truncate_and_escape(root_failure_message(activity.failure))
    result = activity.step_result
    return result.why if result else None


def _apply_success(step: RestoredStep, activity: HistoryCall, result: StepResult) -> None:
    """Update `step` from the result of an activity that reported it as applied."""
    step.state = RecordState.APPLIED
    step.result = result.result
    recorded = activity.recorded_row
    step.changed = result.changed or recorded.may_have_changed
    step.recorded_version = recorded.version or step.recorded_version
    step.fingerprint = recorded.fingerprint or step.fingerprint
    if recorded.result_version and isinstance(step.result, dict):
        step.result = step.result | {RESULT_VERSION_KEY: recorded.result_version}
    if result.is_pending:
        step.was_pending = True
    # A step can have an effect without having succeeded, such as a shipment that was made only in part. A reset must
    # not take it for a success.
    settles_failure = isinstance(activity.tool_input, SettleInput) and activity.tool_input.failed
    has_failure = bool(step.has_failed or result.why or settles_failure)
    step.has_failed = has_failure and step.result is None


def describe_undo(undo: HistoryCall) -> RestoredStep:
    """Return the step as an undo has left it. It stays `intended` if the activity proves nothing."""
    step = _start_step(undo, undo)
    failure = undo.failure
    params = undo.tool_input
    if undo.role is Role.UNDO and isinstance(params, UndoInput):
        step.undo_reason = _get_undo_reason(params)
    match state := undo.reported_state:
        case RecordState.STUCK if failure:
            step.state = state
            step.error = truncate_and_escape(failure.message)
            outcomes = {"Conflict": "conflict", "Stuck": "failed"}
            step.undo_outcome = outcomes.get(failure.application_failure_info.type, "final")
            failed = undo.failed_undo
            step.undo_attempt = failed.undo_attempt if failed else None
        case RecordState.STUCK:
            reason = params.reason if isinstance(params, MarkStuckInput) else None
            step.state = state
            step.error = reason or f"{format_tool_name(step.tool)} cannot be undone and needs an operator"
        case RecordState.UNDONE if undo.role is Role.RECORD:
            restoration = CANCELLED_OUT if get_reversing_step(undo) else UNDONE_AFTER_COMMIT
            step.state = state
            step.restoration = restoration.model_dump(mode="json")
        case RecordState.UNDONE if not failure:
            step.state = state
            _apply_restoration(step, undo.restoration)
        case _:
            pass
    return step


def _get_undo_reason(undo: UndoInput) -> JsonValue:
    """Return why the step was undone apart from its saga, in the form that `undo_begin` takes."""
    if isinstance(undo.why, str):  # the name of the step that was undone first, which has the reason
        return {"same_as": make_effect_key(undo.saga, undo.why)}
    if undo.arguments is not None:  # the workflow called the compensation itself
        return {"kind": "rolled_back"}
    return dump_undo_reason(undo.why)


def _apply_restoration(step: RestoredStep, restoration: Restoration | None) -> None:
    """Update `step` from an undo's result, which is None if somebody has completed the activity with another."""
    if restoration is None:
        step.restoration = {"grade": None, "detail": None}
        return
    step.restoration = restoration.model_dump(mode="json")
    step.is_unrepeated = is_unrepeated_undo(restoration.detail)


def dump_undo_reason(reason: UndoReason | None) -> JsonValue:
    """Return a reason as its history has it."""
    return reason.model_dump(mode="json", exclude_unset=True) if reason else None


def get_reversing_step(activity: HistoryCall) -> str | None:
    """Return the later step that was itself the call to the compensation of this activity's step, if it records one."""
    record = activity.read_input(RECORD_EXPLICIT_UNDO_ACTIVITY)
    return record.reversed_by if record else None


def was_blocked(activity: HistoryCall) -> bool:
    """Return whether the activity failed because its step was blocked, which proves that it had no effect."""
    failure = activity.failure
    return failure is not None and failure.application_failure_info.type == BLOCKED_FAILURE_TYPE


def seconds_since(moment: datetime) -> float:
    """Return the age of an event."""
    return (datetime.now(UTC) - moment).total_seconds()
