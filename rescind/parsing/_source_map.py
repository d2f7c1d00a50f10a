"""Maps value paths to their line numbers and source text."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Literal, NamedTuple, TypeAlias

from rescind.parsing._input_text import MAX_DOCUMENT_DEPTH

ValuePath: TypeAlias = tuple[str | int, ...]
"""The keys and indexes that lead to a nested value."""


class Token(NamedTuple):
    """A JSON or YAML token.

    Attributes:
        kind: The start or end of a collection, or `value` for a scalar or key.
        source: The original text.
        name: The unquoted text, used if the token is a key.
    """

    kind: Literal["map", "list", "end", "value"]
    source: str
    name: str
    line: int


@dataclass(slots=True)
class SourceMap:
    """The source positions of a document's values.

    Attributes:
        lines: The starting line of each value.
        written: The source text of each scalar.
        twice: An error message for each duplicate key.
        key_lines: The line of each value's key, which precedes that of an indented block.
    """

    lines: dict[ValuePath, int] = field(default_factory=dict[ValuePath, int])
    written: dict[ValuePath, str] = field(default_factory=dict[ValuePath, str])
    twice: list[str] = field(default_factory=list[str])
    key_lines: dict[ValuePath, int] = field(default_factory=dict[ValuePath, int])


@dataclass(slots=True)
class _UnclosedMapOrList:
    path: ValuePath
    is_map: bool
    count: int = 0
    key: str | None = None
    keys: dict[str, int] = field(default_factory=dict[str, int])

    def next_path(self) -> ValuePath:
        name = self.count if self.key is None else self.key
        self.count = self.count + 1
        self.key = None
        return (*self.path, name)


def build_source_map(tokens: Iterable[Token]) -> SourceMap:
    """Build a source map, covering as much of a malformed text as possible."""
    source_map = SourceMap()
    stack: list[_UnclosedMapOrList] = []
    for token in tokens:
        if len(stack) > MAX_DOCUMENT_DEPTH:
            break
        if token.kind == "end":
            if not stack:
                break
            stack.pop()
            continue
        parent = stack[-1] if stack else None
        if parent and parent.is_map and parent.key is None:
            if token.name in parent.keys:
                message = duplicate_key_message(token.name, parent.keys[token.name], token.line)
                source_map.twice.append(message)
            parent.key = token.name
            parent.keys[token.name] = source_map.key_lines[*parent.path, token.name] = token.line
            continue
        path = parent.next_path() if parent else ()
        source_map.lines[path] = token.line
        if token.kind == "value":
            source_map.written[path] = token.source
        else:
            stack.append(_UnclosedMapOrList(path, token.kind == "map"))
    return source_map


def duplicate_key_message(key: str, first: int, second: int) -> str:
    """Return the error message for a duplicate key."""
    location = f"on line {first}" if first == second else f"on lines {first} and {second}"
    return f"duplicate key {key[:80]!r} {location}"
