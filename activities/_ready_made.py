"""Adopts a tool from `rescind.tools` as a step of this application."""

from collections.abc import Callable
from typing import Any, TypeVar

from rescind import Tool

ToolT = TypeVar("ToolT", bound=Tool[Any, Any])


def use_tool(
    tool: ToolT,
    *,
    forward: Callable[..., object],
    compensate: Callable[..., object] | None,
    lookup: Callable[..., object] | None,
) -> ToolT:
    """Return `tool` itself, after checking that it pairs exactly these activities.

    Raises:
        ValueError: The tool runs another activity in one of the three roles.
    """
    for role, named in {"forward": forward, "compensate": compensate, "lookup": lookup}.items():
        if (actual := getattr(tool, role)) is not named:
            raise ValueError(
                f"The tool {tool.name} has {role}={getattr(actual, '__name__', None)}, not "
                f"{getattr(named, '__name__', None)}. Name the activity that it runs, or declare your own Tool."
            )
    return tool
