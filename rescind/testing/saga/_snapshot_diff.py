"""What a world's snapshot holds, fact by fact, so that two of them can be told apart in words."""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
from typing import Any, TypeAlias, cast

from pydantic import BaseModel

Facts: TypeAlias = Counter[str]
"""How often each fact holds; one that stands twice is seen to."""


def facts(snapshot: object) -> Facts:
    """The facts of a snapshot: of a mapping each value under its name, of a list or a set each item."""
    return Counter(_told(snapshot, ""))


def changes(before: Facts, after: Facts) -> tuple[str, ...]:
    """What has come, and what is gone, in words; empty if and only if nothing has changed."""
    gone = (f"{each} is gone" for each in (before - after).elements())
    return (*sorted((after - before).elements()), *sorted(gone))


def _told(value: Any, name: str) -> Iterator[str]:
    if isinstance(value, BaseModel):
        value = value.model_dump()
    elif dataclasses.is_dataclass(value) and not isinstance(value, type):
        value = dataclasses.asdict(value)
    if isinstance(value, Mapping):
        for key, inner in cast("Mapping[object, object]", value).items():
            yield from _told(inner, f"{name}{key}: ")
    elif isinstance(value, list | tuple | AbstractSet):
        yield from (f"{name}{each}" for each in cast("list[object]", value))
    else:
        yield f"{name}{value}"
