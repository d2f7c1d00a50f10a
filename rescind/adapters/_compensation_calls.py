"""Decides whether a call is the compensation of a step, in a workflow or in an activity."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TypeAlias

from pydantic import JsonValue

from rescind.adapters._declaration import get_adapter
from rescind.adapters._remote import REMOTE_DECLARATIONS, RemoteDeclaration
from rescind.adapters._signature import AdaptedSignature
from rescind.adapters._undoable import UNDOABLE_ACTIVITIES, UndoableActivity
from rescind.adapters._value_encoding import encode_value, get_payload_converter
from rescind.contract._models import FrozenModel

Declaration: TypeAlias = UndoableActivity | RemoteDeclaration


class CompensationCall(FrozenModel):
    """A call with encoded arguments. `target` is an activity's task queue, or the endpoint of the Nexus `service`."""

    name: str
    service: str | None
    target: str
    arguments: list[JsonValue]


def find_compensated_tools(service: str | None, name: str) -> dict[str, Declaration]:
    """Return the declarations that have this activity or Nexus operation as their undo, by tool name."""
    local = () if service else UNDOABLE_ACTIVITIES.values()
    remote = REMOTE_DECLARATIONS.items()
    return {
        **{item.tool.name: item for item in local if item.declared.undo_name == name},
        **{tool: item for tool, item in remote if (item.service, item.undo) == (service, name)},
    }


def is_compensation_of(
    call: CompensationCall, declaration: Declaration, request: JsonValue, result: JsonValue, queue: str | None
) -> bool:
    """Return whether the call has the target and arguments of a step's undo. A `queue` of None is unknown."""
    if not isinstance(request, dict):
        return False
    value = result.get("value") if isinstance(result, dict) else None
    try:
        if isinstance(declaration, RemoteDeclaration):
            expected = declaration.derive_undo_arguments(request, value)
            return call.target == request["remote_target"] and call.arguments[: len(expected)] == expected
        return queue in (None, call.target) and _has_arguments(call.arguments, declaration, request, value)
    except Exception:  # noqa: BLE001  (an argument is missing, or `undo_args` cannot run here)
        return False


def _has_arguments(
    given: Sequence[JsonValue], activity: UndoableActivity, fields: Mapping[str, JsonValue], result: JsonValue
) -> bool:
    """Compare the arguments that identify the step. Others, such as a reason, may differ."""
    declared, adapter, converter = activity.declared, get_adapter(activity.tool), get_payload_converter()
    assert adapter is not None  # noqa: S101  (`undoable` built the tool)
    expected = adapter.derive_undo_arguments(fields, result)
    if isinstance(declared.undo, str):  # its parameters are known only to its worker
        expected = expected if declared.undo_args else declared.signature.to_positional(fields)
        return all(encode_value(value, converter) == arg for value, arg in zip(expected, given, strict=False))
    parameters = list(AdaptedSignature(declared.undo, declared.name).parameters.values())
    optional = {
        position for position, item in enumerate(parameters) if item.name not in declared.signature.parameters
    }
    return all(
        encode_value(value, converter) == given[position]
        if position < len(given)
        else value == parameters[position].default
        for position, value in enumerate(expected)
        if declared.undo_args or position not in optional
    )
