"""A human-readable diff of two snapshots."""

from collections.abc import Iterator
from typing import Any, cast

from embedded.world._snapshot import World

ValuePath = tuple[str, ...]
EMPTY_VALUE_SUFFIXES = ("= {}", "= []", "= ''")  # reported only if nothing else under the same parent differs


def difference(before: World, after: World) -> list[str]:
    """Return a line per added, removed or changed value. The list is empty only if the snapshots are equal."""
    old, new = dict(iter_leaves(before.model_dump(), ())), dict(iter_leaves(after.model_dump(), ()))
    lines = {
        path: format_change(path, old, new)
        for path in sorted(old.keys() | new.keys())
        if old.get(path) != new.get(path)
    }
    non_empty = {path for path, entry in lines.items() if not entry.endswith(EMPTY_VALUE_SUFFIXES)}
    ancestors = {path[:length] for path in non_empty for length in range(len(path))}
    return [entry for path, entry in lines.items() if path in non_empty or path[:-1] not in ancestors]


def format_change(path: ValuePath, old: dict[ValuePath, Any], new: dict[ValuePath, Any]) -> str:
    """Describe the change at one path."""
    name = " / ".join(path)
    if path not in new:
        return f"gone: {name} = {old[path]!r}"
    if path not in old:
        return f"new: {name} = {new[path]!r}"
    return f"changed: {name}: {old[path]!r} became {new[path]!r}"


def iter_leaves(value: Any, path: ValuePath) -> Iterator[tuple[ValuePath, Any]]:
    """Yield each leaf value with its path. Empty dicts and lists count as leaves."""
    children: dict[str, object]
    match value:
        case dict():
            children = cast("dict[str, object]", value)
        case list():
            children = {f"{number:06}": entry for number, entry in enumerate(cast("list[object]", value), 1)}
        case _:
            children = {}
    if not children:
        yield path, value
    for name, inner in children.items():
        yield from iter_leaves(inner, (*path, name))
