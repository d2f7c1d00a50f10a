"""A text as plain data, whatever it is written in, with the lines on which its values stand."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path as File

from pydantic import JsonValue

from rescind.parsing._decoding import Unreadable, text_in, without_fence
from rescind.parsing._json import HasComments, from_json, json_tokens
from rescind.parsing._source_map import Places, places_of
from rescind.parsing._string_checks import refuse_halves

DEEPEST = 100
"""Levels of nesting at most."""

_BEGINS_AS_JSON = re.compile(r'\s*(\{\s*["}]|\[)')


@dataclass(frozen=True)
class Document:
    """What was read.

    Attributes:
        plain: Its plain data.
        text: It as it was written.
        is_json: Whether that is JSON; YAML otherwise.
    """

    plain: JsonValue
    text: str
    is_json: bool

    @cached_property
    def places(self) -> Places:
        """Where its values stand; this reads the text again, for a message."""
        if self.is_json:
            return places_of(json_tokens(self.text))
        from rescind.parsing._yaml import yaml_tokens  # noqa: PLC0415  (only who reads YAML has it)

        return places_of(yaml_tokens(self.text))


def read_document(path: File) -> Document:
    """The JSON or YAML in a file, or from standard input where the path is `-`.

    Raises:
        Unreadable: It can't be read as either; the message says on which line, and what to write instead.
    """
    return document(text_in(path), is_json=True if path.suffix.lower() == ".json" else None)


def document(text: str, *, is_json: bool | None = None) -> Document:
    """A text as plain data; JSON is known by its beginning where nobody says what it is.

    Raises:
        Unreadable: It can't be read, is nested too deep, or has a text that is no Unicode.
    """
    try:
        made = _read(without_fence(text), is_json=is_json)
    except Unreadable as error:
        fenced = (
            ". There is text around a Markdown fence: leave only what is inside of it"
            if "```" in text
            else ""
        )
        raise Unreadable(f"{error}{fenced}") from None
    if deeper_than(made.plain, DEEPEST):
        raise Unreadable(f"it is nested more than {DEEPEST} levels deep")
    refuse_halves(made.plain)
    return made


def _read(text: str, *, is_json: bool | None) -> Document:
    if not text.strip():
        raise Unreadable("it is empty")
    if not (is_json or (is_json is None and _BEGINS_AS_JSON.match(text))):
        return _from_yaml(text)
    try:
        return Document(from_json(text), text, is_json=True)
    except Unreadable as error:
        if is_json or isinstance(error, HasComments):
            raise
        refused = error
    try:
        return _from_yaml(text)  # which has braces and brackets, too
    except Unreadable:
        raise refused from None


def _from_yaml(text: str) -> Document:
    try:
        from rescind.parsing._yaml import from_yaml  # noqa: PLC0415  (only who reads YAML has it)
    except ImportError:
        raise Unreadable("no reader for YAML is installed. Install PyYAML, or write JSON") from None
    return Document(from_yaml(text), text, is_json=False)


def deeper_than(value: JsonValue, depth: int) -> bool:
    """Whether plain data has more levels than this."""
    level: list[JsonValue] = [value]
    for _ in range(depth):
        level = [inner for each in level if isinstance(each, dict | list) for inner in _inner(each)]
    return bool(level)


def _inner(value: dict[str, JsonValue] | list[JsonValue]) -> list[JsonValue]:
    return list(value.values()) if isinstance(value, dict) else value
