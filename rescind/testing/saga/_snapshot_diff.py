"""Flattens and compares snapshots of external state."""

import dataclasses
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Any, TypeAlias, cast

from pydantic import BaseModel

FlatSnapshot: TypeAlias = Counter[str]
"""A multiset, so that duplicated effects are detected."""

REMOVED_SUFFIX = " is gone"

NUMBER = re.compile(r"(?<![\w.-])-?\d+(?:\.\d+)?(?![\w-])")

_MAPPING_KEYS = re.compile(r"(?:[^:(\[{]+: )*")


def flatten_snapshot(snapshot: object) -> FlatSnapshot:
    """Flatten a snapshot into one string per mapping value or collection item."""
    return Counter(_flatten_value(snapshot, ""))


def diff_snapshots(before: FlatSnapshot, after: FlatSnapshot) -> tuple[str, ...]:
    """Describe the added and removed entries. The result is empty only if nothing changed."""
    removed = (f"{item}{REMOVED_SUFFIX}" for item in (before - after).elements())
    return (*sorted((after - before).elements()), *sorted(removed))


def invert_change(change: str) -> str:
    """Return the change that reverts one from `diff_snapshots`."""
    return change.removesuffix(REMOVED_SUFFIX) if change.endswith(REMOVED_SUFFIX) else change + REMOVED_SUFFIX


def merge_replacements(changes: Sequence[str]) -> dict[int, str]:
    """Describe the changes for a reader, by position. A value that replaces another is one change, at its position."""
    merged = dict(enumerate(changes))
    for position, change in enumerate(changes):
        old = invert_change(change)
        if not change.endswith(REMOVED_SUFFIX):
            continue
        # Among several rows that look alike, none is known to have replaced another.
        for kind, identity in enumerate(_list_identities(old)):
            items = {
                at: text.removesuffix(REMOVED_SUFFIX) for at, text in enumerate(changes) if at != position
            }
            others = [
                at for at, item in items.items() if identity and _list_identities(item)[kind] == identity
            ]
            if len(others) == 1 and merged.get(others[0]) == (new := items[others[0]]):
                keys = _list_identities(old)[0]
                merged[others[0]] = f"{keys}changed from {old.removeprefix(keys)} to {new.removeprefix(keys)}"
                del merged[position]
                break
    return merged


def _list_identities(item: str) -> tuple[str, str, str]:
    """Return what stays when a value changes: a mapping's keys, a row's first field, or all but its numbers."""
    keys = _MAPPING_KEYS.match(item)
    (first, comma, _) = item.partition(", ")
    return keys[0] if keys else "", first if comma else "", NUMBER.sub("N", item)


def _flatten_value(value: Any, prefix: str) -> Iterator[str]:
    if isinstance(value, BaseModel):
        value = value.model_dump()
    elif dataclasses.is_dataclass(value) and not isinstance(value, type):
        value = dataclasses.asdict(value)
    if isinstance(value, Mapping):
        for key, child in cast("Mapping[object, object]", value).items():
            yield from _flatten_value(child, f"{prefix}{key}: ")
    elif isinstance(value, list | tuple | AbstractSet):
        yield from (f"{prefix}{item}" for item in cast("list[object]", value))
    else:
        yield f"{prefix}{value}"
