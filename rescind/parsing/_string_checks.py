"""Finds template placeholders and lone surrogates in JSON values."""

import re
from collections.abc import Iterator
from typing import NamedTuple

from pydantic import JsonValue

from rescind.parsing._input_text import Unreadable
from rescind.parsing._source_map import ValuePath

_SURROGATE = re.compile("[\ud800-\udfff]")
_SURROGATE_ESCAPE_OFFSET = 0xDC00
"""Python decodes a non-UTF-8 command-line byte as this offset plus the byte (PEP 383)."""

_PLACEHOLDER = re.compile(r"\{\{\s*(?P<double>[A-Za-z_$][\w.$-]*)\s*\}\}|\$\{(?P<dollar>[A-Za-z_][\w.-]*)\}")


class Placeholder(NamedTuple):
    """A template placeholder. Rescind does not substitute these.

    Attributes:
        place: The path of the string that contains it.
        written: The source text, such as `{{invoice.number}}`.
        name: The name between the braces.
    """

    place: ValuePath
    written: str
    name: str


def placeholders(value: JsonValue) -> Iterator[Placeholder]:
    """Yield every `{{name}}` and `${name}` in the strings of a JSON value."""
    for path, text in iter_strings(value, ()):
        for match in _PLACEHOLDER.finditer(text) if "{" in text else ():
            yield Placeholder(path, match[0], match["double"] or match["dollar"])


def reject_lone_surrogates(value: JsonValue) -> None:
    """Raise `Unreadable` if a string or key contains a lone surrogate, which external systems would reject."""
    for path, text in iter_strings(value, (), keys=True):
        if not text.isascii() and (surrogate := _SURROGATE.search(text)):
            location = ".".join(map(str, path)) or "the text"
            code = ord(surrogate[0])
            if _SURROGATE_ESCAPE_OFFSET + 0x80 <= code <= _SURROGATE_ESCAPE_OFFSET + 0xFF:
                raise Unreadable(
                    f"{location} contains the invalid UTF-8 byte 0x{code - _SURROGATE_ESCAPE_OFFSET:x}. Encode it as "
                    "UTF-8"
                )
            raise Unreadable(
                f"{location} contains the lone surrogate \\u{code:04x}, possibly from truncation. Remove it"
            )


def iter_strings(value: JsonValue, path: ValuePath, *, keys: bool = False) -> Iterator[tuple[ValuePath, str]]:
    """Yield each string in a JSON value with its path below `path`, and with `keys` each key too."""
    if isinstance(value, str):
        yield path, value
    elif isinstance(value, list):
        for index, item in enumerate(value):
            yield from iter_strings(item, (*path, index), keys=keys)
    elif isinstance(value, dict):
        for key, item in value.items():
            if keys:
                yield (*path, "<key>"), key
            yield from iter_strings(item, (*path, key), keys=keys)
