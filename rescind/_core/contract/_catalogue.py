"""The `Catalogue` of a worker's tools, whose names and activity names are unique."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from types import MappingProxyType
from typing import cast
from weakref import WeakValueDictionary

from rescind._core.contract._errors import ToolRefused
from rescind._core.contract._tool import AnyTool, Tool, get_activity_names

_validated_by_id: WeakValueDictionary[int, AnyTool] = WeakValueDictionary()
"""The frozen copies that catalogues hold. A worker passes them through several more catalogues."""


class Catalogue:
    """An immutable collection of tools, indexed by name.

    Each tool is validated again, because `model_construct` and `model_copy` skip validation.

    Raises:
        ToolRefused: A tool is invalid, or two tools or two activities share a name.
    """

    def __init__(self, tools: Iterable[AnyTool]) -> None:
        by_name: dict[str, AnyTool] = {}
        activities: dict[str, str] = {}
        for declared in tools:
            tool = _revalidate_tool(declared)
            if tool.name in by_name:
                problem = "another tool has this name; tool names must be unique in the ledger"
                raise ToolRefused(tool.name, [problem])
            by_name[tool.name] = tool
            _reserve_activity_names(tool, activities)
        self._tools: Mapping[str, AnyTool] = MappingProxyType(by_name)

    def __getitem__(self, name: str) -> AnyTool:
        """Return the tool with this name, or raise `KeyError`."""
        return self._tools[name]

    def get(self, name: str) -> AnyTool | None:
        """Return the tool with this name, or None."""
        return self._tools.get(name)

    def __contains__(self, name: object) -> bool:
        return name in self._tools

    def __iter__(self) -> Iterator[AnyTool]:
        return iter(self._tools.values())

    def __len__(self) -> int:
        return len(self._tools)


def _revalidate_tool(tool: AnyTool) -> AnyTool:
    if not isinstance(cast("object", tool), Tool):
        raise ToolRefused("?", [f"{tool!r} is not a Tool; declare it with Tool(...)"])
    if _validated_by_id.get(id(tool)) is not tool:
        tool = Tool(**dict(tool))
        _validated_by_id[id(tool)] = tool
    return tool


def _reserve_activity_names(tool: AnyTool, owners: dict[str, str]) -> None:
    for name in get_activity_names(tool).values():
        if name in owners:
            owner = "this tool" if owners[name] == tool.name else repr(owners[name])
            problem = f"the activity name {name!r} is already used by {owner}; set @activity.defn(name=...)"
            raise ToolRefused(tool.name, [problem])
        owners[name] = tool.name
