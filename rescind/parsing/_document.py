"""Detects and parses JSON or YAML documents."""

import re
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path as File

from pydantic import JsonValue

from rescind.parsing._input_text import (
    MAX_DOCUMENT_DEPTH,
    TOO_DEEP_MESSAGE,
    Unreadable,
    read_input_text,
    strip_markdown_fence,
)
from rescind.parsing._json import JsonCommentError, from_json, tokenize_json
from rescind.parsing._source_map import SourceMap, build_source_map
from rescind.parsing._string_checks import reject_lone_surrogates

_JSON_START = re.compile(r'\s*(\{\s*["}]|\[)')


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
    def places(self) -> SourceMap:
        """The source position of each value, for error messages. The first access parses the text again."""
        if self.is_json:
            return build_source_map(tokenize_json(self.text))
        from rescind.parsing._yaml import tokenize_yaml  # noqa: PLC0415  (PyYAML is optional)

        return build_source_map(tokenize_yaml(self.text))


def read_document(path: File) -> Document:
    """Parse a JSON or YAML file, or standard input if the path is `-`.

    Raises:
        Unreadable: The input cannot be read or parsed.
    """
    return parse_document(read_input_text(path), is_json=True if path.suffix.lower() == ".json" else None)


def parse_document(text: str, *, is_json: bool | None = None) -> Document:
    """Parse JSON or YAML. If `is_json` is None, detect the format from the first characters.

    A Markdown fence around the text is ignored. Ambiguous YAML scalars such as `no`, `010`, `12:30`, `1.10` and dates
    stay strings. Duplicate keys are rejected, and so is an unquoted `Order #17`, which YAML would cut at the `#`.

    Raises:
        Unreadable: The text is malformed, is nested too deeply or contains invalid Unicode.
    """
    text = strip_markdown_fence(text)
    try:
        parsed = _detect_and_parse(text, is_json=is_json)
    except Unreadable as error:
        hint = (
            ". There is text around a Markdown fence; keep only the fenced content" if "```" in text else ""
        )
        raise Unreadable(f"{error}{hint}") from None
    if deeper_than(parsed.plain, MAX_DOCUMENT_DEPTH):
        raise Unreadable(TOO_DEEP_MESSAGE)
    reject_lone_surrogates(parsed.plain)
    return parsed


def _detect_and_parse(text: str, *, is_json: bool | None) -> Document:
    if not text.strip():
        raise Unreadable("the input is empty")
    if not (is_json or (is_json is None and _JSON_START.match(text))):
        return _parse_yaml_document(text)
    try:
        return Document(from_json(text), text, is_json=True)
    except Unreadable as error:
        if is_json or isinstance(error, JsonCommentError):
            raise
        json_error = error
    try:
        return _parse_yaml_document(text)  # YAML flow style also starts with a brace or bracket
    except Unreadable:
        raise json_error from None


def _parse_yaml_document(text: str) -> Document:
    try:
        from rescind.parsing._yaml import parse_yaml  # noqa: PLC0415  (PyYAML is optional)
    except ImportError:
        raise Unreadable("no YAML parser is installed. Install PyYAML, or use JSON") from None
    return Document(parse_yaml(text), text, is_json=False)


def deeper_than(value: JsonValue, depth: int) -> bool:
    """Return whether a JSON value is nested more than `depth` levels deep."""
    level: list[JsonValue] = [value]
    for _ in range(depth):
        level = [child for item in level if isinstance(item, dict | list) for child in _get_children(item)]
    return bool(level)


def _get_children(value: dict[str, JsonValue] | list[JsonValue]) -> list[JsonValue]:
    return list(value.values()) if isinstance(value, dict) else value
