"""Finds the declared tools that an author names in an option of `Saga`."""

from collections.abc import Collection
from typing import Any, NamedTuple, cast

import nexusrpc

from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind._core.contract._tool import AnyTool, Risk, Tool
from rescind._core.contract._tool_names import list_stored_names
from rescind._temporal_compat import get_activity_name


class _DeclaredCall(NamedTuple):
    """An activity, or an operation of a Nexus `service`, with its tool."""

    service: str | None
    name: str
    tool: AnyTool


def _list_declarations() -> list[_DeclaredCall]:
    return [
        *(_DeclaredCall(None, item.name, item.tool) for item in UNDOABLE_ACTIVITIES.values()),
        *(_DeclaredCall(item.service, item.name, item.tool) for item in REMOTE_DECLARATIONS.values()),
    ]


def find_declared_tools(step: object) -> list[AnyTool]:
    """Return the tools of a `Tool`, a database step, an activity, a Nexus operation, or the name of a declared one.

    A remote call has one tool for each task queue or endpoint for which it is declared. An operation does not know its
    service, so the list is empty if several services share its name.
    """
    own: Any = getattr(step, "tool", step)
    if isinstance(cast("object", own), Tool):
        return [own]
    if isinstance(step, str):
        stored_names = list_stored_names(step)
        found = [each for each in _list_declarations() if each.name == step or each.tool.name in stored_names]
    else:
        name = get_activity_name(step) or getattr(step, "name", None)
        is_operation = isinstance(step, nexusrpc.Operation)
        found = [
            each for each in _list_declarations() if each.name == name and bool(each.service) is is_operation
        ]
    services = {each.service for each in found}
    return [each.tool for each in found] if len(services) == 1 else []


def is_call_to(name: str, tools: Collection[str]) -> bool:
    """Return whether a call is to one of these declared tools, whatever its arguments, task queue or endpoint.

    `name` is that of an activity, or `endpoint/service/operation`.
    """
    return bool(tools) and any(tool.name in tools for tool in _find_called_tools(name))


def is_retired_call(name: str) -> bool:
    """Return whether a call, which is named as for `is_call_to`, has declarations that are all retired."""
    tools = _find_called_tools(name)
    return bool(tools) and all(map(is_retired, tools))


def is_critical_call(name: str | None) -> bool:
    """Return whether an activity or a Nexus operation, such as a compensation, is declared as a critical step."""
    return any(each.name == name and each.tool.risk is Risk.CRITICAL for each in _list_declarations())


def _find_called_tools(name: str) -> list[AnyTool]:
    return [
        tool
        for service, call, tool in _list_declarations()
        if (name.endswith(f"/{service}/{call}") if service else name == call)
    ]


def is_retired(tool: AnyTool) -> bool:
    """Return whether the calls of a declared activity are no longer steps."""
    if remote := REMOTE_DECLARATIONS.get(tool.name):
        return remote.retired
    return any(item.declared.retired for item in UNDOABLE_ACTIVITIES.values() if item.tool.name == tool.name)
