"""Decides whether a call is the compensation of a step, in a workflow or in an activity."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import TypeAlias

from pydantic import JsonValue

from rescind._core.adapters._declaration import get_adapter
from rescind._core.adapters._remote import REMOTE_DECLARATIONS, RemoteDeclaration
from rescind._core.adapters._signature import AdaptedSignature, encode_value, get_payload_converter
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES, UndoableActivity
from rescind._core.contract._models import FrozenModel

Declaration: TypeAlias = UndoableActivity | RemoteDeclaration

_NUMERIC_TEXT = re.compile(r"[-+]?[\d.,]+")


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
    call: CompensationCall,
    declaration: Declaration,
    request: JsonValue,
    result: JsonValue,
    queue: str | None,
    *,
    must_be_whole: bool,
) -> bool:
    """Return whether the call has the target and arguments of a step's undo. A `queue` of None is unknown.

    With `must_be_whole`, a call that may undo only a part of the step, such as a partial refund, does not match.
    """
    if not isinstance(request, dict):
        return False
    value = result.get("value") if isinstance(result, dict) else None
    try:
        if isinstance(declaration, RemoteDeclaration):
            expected = declaration.derive_undo_arguments(request, value)
            if must_be_whole and any(map(_may_limit_undo, call.arguments[len(expected) :])):
                return False
            return call.target == request["remote_target"] and call.arguments[: len(expected)] == expected
        return queue in (None, call.target) and _has_arguments(
            call.arguments, declaration, request, value, must_be_whole=must_be_whole
        )
    except Exception:  # noqa: BLE001  (an argument is missing, or `undo_args` cannot run here)
        return False


def _has_arguments(
    given: Sequence[JsonValue],
    activity: UndoableActivity,
    fields: Mapping[str, JsonValue],
    result: JsonValue,
    *,
    must_be_whole: bool,
) -> bool:
    """Compare the arguments that identify the step. Others, such as a reason, may differ."""
    declared, adapter, converter = activity.declared, get_adapter(activity.tool), get_payload_converter()
    assert adapter is not None  # noqa: S101  (`undoable` built the tool)
    expected = adapter.derive_undo_arguments(fields, result)
    if isinstance(declared.undo, str):  # its parameters are known only to its worker
        expected = expected if declared.undo_args else declared.signature.to_positional(fields)
        if must_be_whole and any(map(_may_limit_undo, given[len(expected) :])):
            return False
        return all(encode_value(value, converter) == arg for value, arg in zip(expected, given, strict=False))
    parameters = list(AdaptedSignature(declared.undo, declared.name).parameters.values())
    optional = {
        position for position, item in enumerate(parameters) if item.name not in declared.signature.parameters
    }
    if must_be_whole and any(
        _may_limit_undo(arg) and arg != fields.get(item.name) and arg != encode_value(item.default, converter)
        for position, (item, arg) in enumerate(zip(parameters, given, strict=False))
        if position >= len(expected) or (position in optional and not declared.undo_args)
    ):
        return False
    return all(
        encode_value(value, converter) == given[position]
        if position < len(given)
        else value == parameters[position].default
        for position, value in enumerate(expected)
        if declared.undo_args or position not in optional
    )


def _may_limit_undo(argument: JsonValue) -> bool:
    """Return whether an additional argument could be an amount or a selection, unlike a reason or a flag."""
    if isinstance(argument, str):
        return _NUMERIC_TEXT.fullmatch(argument) is not None
    return argument is not None and not isinstance(argument, bool)
