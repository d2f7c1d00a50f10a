"""Detects and parses JSON or YAML documents."""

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
_BEGINS_AS_JSON = re.compile(r'\s*(\{\s*["}]|\[)')


@dataclass(frozen=True)
class Document:
    """A parsed document.

    Attributes:
        plain: The parsed JSON value.
        text: The source text.
        is_json: True if the source is JSON, False if it is YAML.
    """

    plain: JsonValue
    text: str
    is_json: bool

    @cached_property
    def places(self) -> Places:
        """The source position of each value, for error messages. The first access parses the text again."""
        if self.is_json:
            return places_of(json_tokens(self.text))
        from rescind.parsing._yaml import yaml_tokens  # noqa: PLC0415  (PyYAML is optional)

        return places_of(yaml_tokens(self.text))


def read_document(path: File) -> Document:
    """Parse a JSON or YAML file, or standard input if the path is `-`.

    Raises:
        Unreadable: The input cannot be read or parsed.
    """
    return document(text_in(path), is_json=True if path.suffix.lower() == ".json" else None)


def document(text: str, *, is_json: bool | None = None) -> Document:
    """Parse JSON or YAML. If `is_json` is None, detect the format from the first characters.

    Raises:
        Unreadable: The text is malformed, is nested too deeply or contains invalid Unicode.
    """
    try:
        parsed = _read(without_fence(text), is_json=is_json)
    except Unreadable as error:
        hint = (
            ". There is text around a Markdown fence; keep only the fenced content" if "```" in text else ""
        )
        raise Unreadable(f"{error}{hint}") from None
    if deeper_than(parsed.plain, DEEPEST):
        raise Unreadable(f"the input is nested more than {DEEPEST} levels deep")
    refuse_halves(parsed.plain)
    return parsed


def _read(text: str, *, is_json: bool | None) -> Document:
    if not text.strip():
        raise Unreadable("the input is empty")
    if not (is_json or (is_json is None and _BEGINS_AS_JSON.match(text))):
        return _from_yaml(text)
    try:
        return Document(from_json(text), text, is_json=True)
    except Unreadable as error:
        if is_json or isinstance(error, HasComments):
            raise
        json_error = error
    try:
        return _from_yaml(text)  # YAML flow style also starts with a brace or bracket
    except Unreadable:
        raise json_error from None


def _from_yaml(text: str) -> Document:
    try:
        from rescind.parsing._yaml import from_yaml  # noqa: PLC0415  (PyYAML is optional)
    except ImportError:
        raise Unreadable("no YAML parser is installed. Install PyYAML, or use JSON") from None
    return Document(from_yaml(text), text, is_json=False)


def deeper_than(value: JsonValue, depth: int) -> bool:
    """Return whether a JSON value is nested more than `depth` levels deep."""
    level: list[JsonValue] = [value]
    for _ in range(depth):
        level = [child for item in level if isinstance(item, dict | list) for child in _inner(item)]
    return bool(level)


def _inner(value: dict[str, JsonValue] | list[JsonValue]) -> list[JsonValue]:
    return list(value.values()) if isinstance(value, dict) else value
