"""Decides what kind of call an activity in a history is, and to which saga and step it belongs.

`identify_call` applies these rules to the histories of every release:

1. A regular activity names its step in its input, which is a `StepRef` or has one in the member `step`.
2. An internal activity has its role by its type. The types of a step's activities are the application's. Of those, the
   call has a `request` in its input, and may have any ID. The others have their action in their ID, as `charge#1/undo`
   does.
3. The history has no input of a local activity. A quick step repeats its `StepRef` in its result, and a local report
   returns its whole input. The step of a local undo is known only from earlier activities, which `RunHistory` reads.
4. A local seal belongs to its workflow's saga without a key. The seal of a saga with a key is a regular activity, and a
   child saga has none.
5. A read-only step has no position and no record, and therefore no role.

A codec may be slow, or lack a key. So each function decodes only the payloads that it names, and none raises for an
unreadable one. `RunHistory` decodes all of a run's calls, and does raise.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass, fields, replace
from typing import Any, cast

from temporalio.api.common.v1 import Payload
from temporalio.converter import DataConverter

from rescind._core.contract._models import FrozenModel
from rescind._core.protocol import _payloads, _remote_calls, _saga_activities
from rescind._core.protocol._keys import SagaId
from rescind._core.protocol._payloads import StepRef, StepResult, ToolInput
from rescind._core.temporal_reads._history_call import HistoryCall, Role, parse_known_members, parse_or_none
from rescind._core.temporal_reads._run_events import ActivityEvents, is_unkeyed_seal

_ROLES_BY_NAME = {
    _payloads.GENERIC_SETTLE_ACTIVITY: Role.SETTLE,
    _remote_calls.FINISH_REMOTE_ACTIVITY.name: Role.SETTLE,
    _saga_activities.MARK_STUCK_ACTIVITY.name: Role.MARK_STUCK,
    _saga_activities.RECORD_EXPLICIT_UNDO_ACTIVITY.name: Role.RECORD,
    _remote_calls.FENCE_STEP_ACTIVITY.name: Role.RECORD,
    _saga_activities.OPERATOR_ACTION_ACTIVITY_NAME: Role.RECORD,
}
_ROLES_BY_ACTION = {None: Role.FORWARD, "settle": Role.SETTLE, "undo": Role.UNDO}

_INPUTS_BY_ROLE: dict[Role | None, type[ToolInput]] = {
    Role.FORWARD: _payloads.ForwardInput,
    Role.SETTLE: _payloads.SettleInput,
    Role.UNDO: _payloads.UndoInput,
    Role.MARK_STUCK: _saga_activities.MarkStuckInput,
}

_NESTS_STEP_REF = (
    _remote_calls.FINISH_REMOTE_ACTIVITY.name,
    _saga_activities.RECORD_EXPLICIT_UNDO_ACTIVITY.name,
)


@dataclass(frozen=True)
class Unreadable:
    """Takes the place of a value that the converter could not decode."""

    error: Exception


class _Names(FrozenModel):
    """What the input of an internal activity or workflow may name, if it has no `StepRef`."""

    saga: str = ""
    step: str = ""


async def decode_input(converter: DataConverter, activity: ActivityEvents) -> HistoryCall | None:
    """Identify a regular activity by its input alone. Return None for a local one, or if the input is unreadable."""
    if activity.is_local:
        return None
    params = await decode_first(converter, activity.scheduled.input.payloads, activity)
    return None if isinstance(params, Unreadable) else identify_call(activity, params)


async def decode_input_and_result(converter: DataConverter, activity: ActivityEvents) -> HistoryCall:
    """Identify an activity by what is readable of it. This decodes no failure, and no result of an undeclared call."""
    if activity.is_local:
        if not may_be_of_rescind(activity):
            return identify_call(activity)
        return identify_call(
            activity, output=await decode_first(converter, activity.result_payloads, activity)
        )
    call = identify_call(activity, await decode_first(converter, activity.scheduled.input.payloads, activity))
    if call.saga:
        return with_output(call, await decode_first(converter, activity.result_payloads, activity))
    return call


async def decode_given_result(converter: DataConverter, activity: ActivityEvents) -> str | None:
    """Return the JSON with which somebody has completed a step's own activity, or None if a worker produced its result.

    The JSON is empty if the result is unreadable.
    """
    result = await decode_first(converter, activity.result_payloads, activity)
    if parse_or_none(result, StepResult):
        return None
    try:
        return json.dumps(result)
    except TypeError, ValueError:  # it is `Unreadable`, or no JSON value
        return ""


async def is_of_step(converter: DataConverter, activity: ActivityEvents) -> bool | None:
    """Return whether an activity calls, settles or undoes a step. None means that its own events do not show that.

    This decodes the input of a regular activity, and the output of a local one that has an ID like a step's.
    """
    if activity.is_local:
        if not activity.id_parts:
            return False
        return _is_quick_step(activity, await decode_first(converter, activity.output, activity))
    call = await decode_input(converter, activity)
    if call is None:
        return _looks_like_step(activity)
    return bool(call.step and call.step.saga)


async def decode_first(
    converter: DataConverter, payloads: Sequence[Payload], activity: ActivityEvents | None
) -> object:
    """Return the first value of an activity's or a workflow's payloads, None if there is none, or `Unreadable`.

    No type is requested, so that a converter without Pydantic support can decode it too.
    """
    try:
        if activity:
            converter = converter.with_context(activity.context)
        return next(iter(await converter.decode(payloads[:1])), None)
    except Exception as error:  # noqa: BLE001  (an application's codec may raise anything)
        return Unreadable(error)


def may_be_of_rescind(activity: ActivityEvents) -> bool:
    """Judge an activity by its type and ID alone. An application's own activity may have an ID such as `order#42`."""
    return activity.id_parts is not None or activity.is_internal


def identify_call(
    activity: ActivityEvents, params: object = None, output: object = None, undone_step: StepRef | None = None
) -> HistoryCall:
    """Apply the module's rules to the values that `decode_first` has returned.

    Args:
        activity: The activity's events.
        params: Its input, if it is a regular activity.
        output: Its result, or the first of its failure details. Only a local activity is identified by it.
        undone_step: The step that the ID of a local undo names, if that is known.
    """
    events = {each.name: getattr(activity, each.name) for each in fields(ActivityEvents)}
    call = with_output(HistoryCall(**events), output)
    if activity.is_local:
        return _identify_local(call, output, undone_step)
    return _identify_regular(call, _get_members(params))


def with_output(call: HistoryCall, output: object) -> HistoryCall:
    """Return a copy of the call with an output that `decode_first` has returned."""
    return replace(call, output_json=None if isinstance(output, Unreadable) else output)


def read_named_saga(params: object) -> str:
    """Return the saga that the input of an undo workflow or a reconciliation names, or an empty string."""
    names = parse_known_members(params, _Names)
    return names.saga if names else ""


def _identify_regular(call: HistoryCall, params: dict[str, Any]) -> HistoryCall:
    call = replace(call, input_json=params)
    step = parse_or_none(params.get("step") if call.name in _NESTS_STEP_REF else params, StepRef)
    if step is None:
        return _add_names(call)
    is_call = "request" in params and not call.is_internal
    role = Role.FORWARD if is_call else _get_role(call)
    input_type = _get_input_type(call, role, params)
    tool_input = parse_known_members(params, input_type) if input_type else None
    if role is Role.FORWARD and tool_input is None:  # only its ID is like that of a step's call
        role = None
    return _add_step(replace(call, tool_input=tool_input), step, role)


def _identify_local(call: HistoryCall, output: object, undone_step: StepRef | None) -> HistoryCall:
    if call.has_type(_saga_activities.STORE_REPORT_LOCALLY_ACTIVITY) and call.has_succeeded:
        return _add_names(replace(call, input_json=_get_members(output)))
    if is_unkeyed_seal(call.scheduled):
        return replace(call, saga=str(SagaId(call.run.workflow_id, call.run.first_run_id)))
    if not call.id_parts or _is_quick_step(call, output) is False:
        return call
    role = _get_role(call)
    result = call.step_result
    called_step = result.order if result else None
    step = undone_step if role is Role.UNDO else called_step
    # Without a step, the role rests on the ID. That is all that is left of a quick step that failed.
    return _add_step(call, step, role) if step else replace(call, role=role)


def _add_step(call: HistoryCall, step: StepRef, role: Role | None) -> HistoryCall:
    has_record = bool(step.saga and step.seq)
    return replace(call, role=role if has_record else None, saga=step.saga, step=step, step_name=step.step)


def _add_names(call: HistoryCall) -> HistoryCall:
    """Add what the input of an internal activity names. An application's own argument may have the same keys."""
    names = parse_known_members(call.input_json, _Names) if call.is_internal else None
    return replace(call, saga=names.saga, step_name=names.step) if names else call


def _get_members(value: object) -> dict[str, Any]:
    return cast("dict[str, Any]", value) if isinstance(value, dict) else {}


def _get_role(activity: ActivityEvents) -> Role | None:
    """Return the role that the activity's type or ID gives it, provided that it belongs to a step."""
    if activity.name in _ROLES_BY_NAME:
        return _ROLES_BY_NAME[activity.name]
    parts = activity.id_parts
    return _ROLES_BY_ACTION.get(parts["action"]) if parts else None


def _get_input_type(call: HistoryCall, role: Role | None, params: dict[str, Any]) -> type[ToolInput] | None:
    if call.name in _NESTS_STEP_REF:
        return None
    if call.has_type(_remote_calls.FENCE_STEP_ACTIVITY):  # it carries a completion like a settle activity
        return _payloads.SettleInput
    if role is Role.FORWARD and "seconds" in params:
        return _remote_calls.BeginRemoteInput
    return _INPUTS_BY_ROLE.get(role)


def _is_quick_step(activity: ActivityEvents, output: object) -> bool | None:
    """Return whether a local activity's output has the shape that the wrapper of a step or of its undo produces.

    Those are a `StepResult`, a `Restoration` or a `FailedAttempt` as JSON. Any other failure gives None, because a step
    that timed out has no details either.
    """
    if isinstance(output, Unreadable):
        return _looks_like_step(activity)
    if not activity.has_succeeded:
        return True if parse_or_none(output, _payloads.FailedAttempt) else None
    match output:
        case {"state": "applied", "result": object(), "changed": bool()}:
            return True
        case {"grade": str()} if activity.id_parts:
            return activity.id_parts["action"] == "undo"
        case _:
            return False


def _looks_like_step(activity: ActivityEvents) -> bool:
    """Without the codec's key, only the ID and the summary are left. Every release gives its steps a summary."""
    return bool(activity.id_parts) and activity.event.HasField("user_metadata")
