"""Where each value of a text stands, and how it was written."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Literal, NamedTuple, TypeAlias

Path: TypeAlias = tuple[str | int, ...]
"""A place in plain data, as the names and numbers that lead to it."""


class Token(NamedTuple):
    """A part of a text.

    Attributes:
        kind: A map or a list begins, one of them ends, or it is a key or a value.
        written: It as it was written.
        name: What it is called as a key.
        line: Where it begins.
    """

    kind: Literal["map", "list", "end", "value"]
    written: str
    name: str
    line: int


@dataclass(slots=True)
class Places:
    """Places of values.

    Attributes:
        lines: On which line the value of each place begins.
        written: How each text, number and so on was written.
        twice: What is said of keys that a map has twice.
    """

    lines: dict[Path, int] = field(default_factory=dict[Path, int])
    written: dict[Path, str] = field(default_factory=dict[Path, str])
    twice: list[str] = field(default_factory=list[str])


@dataclass(slots=True)
class _Open:
    """A map or list whose end has not come yet."""

    place: Path
    is_map: bool
    count: int = 0
    key: str | None = None
    keys: dict[str, int] = field(default_factory=dict[str, int])

    def next_place(self) -> Path:
        name = self.count if self.key is None else self.key
        self.count, self.key = self.count + 1, None
        return (*self.place, name)


def places_of(tokens: Iterable[Token]) -> Places:
    """Where everything is; a text that is broken is followed as far as it goes."""
    found = Places()
    stack: list[_Open] = []
    for token in tokens:
        if token.kind == "end":
            if not stack:
                break
            stack.pop()
            continue
        inner = stack[-1] if stack else None
        if inner and inner.is_map and inner.key is None:
            if token.name in inner.keys:
                found.twice.append(told_twice(token.name, inner.keys[token.name], token.line))
            inner.key = token.name
            inner.keys[token.name] = token.line
            continue
        place = inner.next_place() if inner else ()
        found.lines[place] = token.line
        if token.kind == "value":
            found.written[place] = token.written
        else:
            stack.append(_Open(place, token.kind == "map"))
    return found


def told_twice(key: str, first: int, again: int) -> str:
    """A key that is there twice, in words."""
    where = f"on line {first}" if first == again else f"on lines {first} and {again}"
    return f"{key[:80]!r} is there twice, {where}, and only one of them could count"
