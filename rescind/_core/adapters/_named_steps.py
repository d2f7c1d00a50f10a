"""Finds the declared tools that an author names in an option of `Saga`."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, cast

import nexusrpc

from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind._core.contract._tool import AnyTool, Tool
from rescind._core.contract._tool_names import list_stored_names
from rescind._temporal_compat import get_activity_name


def _list_declarations() -> list[tuple[str | None, str, AnyTool]]:
    """Return the Nexus service, if any, the name and the tool of each declared call."""
    return [
        *((None, item.name, item.tool) for item in UNDOABLE_ACTIVITIES.values()),
        *((item.service, item.name, item.tool) for item in REMOTE_DECLARATIONS.values()),
    ]


def find_declared_tools(step: object) -> list[AnyTool]:
    """Return the tools of a `Tool`, a database step, an activity, a Nexus operation, or the name of a declared one.

    A remote call has one tool for each task queue or endpoint for which it is declared. An operation does not know its
    service, so one whose name several services share has none.
    """
    own: Any = getattr(step, "tool", step)
    if isinstance(cast("object", own), Tool):
        return [own]
    name = step if isinstance(step, str) else get_activity_name(step) or getattr(step, "name", None)
    stored = list_stored_names(step) if isinstance(step, str) else []
    found = [
        (service, tool)
        for service, call, tool in _list_declarations()
        if call == name or tool.name in stored
        if isinstance(step, str) or isinstance(step, nexusrpc.Operation) is bool(service)
    ]
    return [tool for _, tool in found] if len(dict(found)) == 1 else []


def is_call_to(name: str, tools: Collection[str]) -> bool:
    """Return whether a call is to one of these declared tools, whatever its arguments, task queue or endpoint.

    `name` is that of an activity, or `endpoint/service/operation`.
    """
    return bool(tools) and any(
        name.endswith(f"/{service}/{call}") if service else name == call
        for service, call, tool in _list_declarations()
        if tool.name in tools
    )


def is_retired(tool: AnyTool) -> bool:
    """Return whether the calls of a declared activity are no longer steps."""
    if remote := REMOTE_DECLARATIONS.get(tool.name):
        return remote.retired
    return any(item.declared.retired for item in UNDOABLE_ACTIVITIES.values() if item.tool.name == tool.name)
