"""Looks through the texts in plain data for what nobody means to send."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from pydantic import JsonValue

from rescind.parsing._decoding import Unreadable
from rescind.parsing._source_map import Path

_HALF = re.compile("[\ud800-\udfff]")
_BYTE = 0xDC00
"""Python has a byte of the command line that is no UTF-8 as this and the byte (PEP 383)."""

_PLACEHOLDER = re.compile(r"\{\{\s*(?P<double>[A-Za-z_$][\w.$-]*)\s*\}\}|\$\{(?P<dollar>[A-Za-z_][\w.-]*)\}")


class Placeholder(NamedTuple):
    """A part of a text that another program would replace, and this one does not.

    Attributes:
        place: Where the text stands.
        written: The part, such as `{{invoice.number}}`.
        name: What it names.
    """

    place: Path
    written: str
    name: str


def placeholders(value: JsonValue) -> Iterator[Placeholder]:
    """Every `{{name}}` and `${name}` in the texts of plain data."""
    for place, text in _texts(value, ()):
        for found in _PLACEHOLDER.finditer(text) if "{" in text else ():
            yield Placeholder(place, found[0], found["double"] or found["dollar"])


def refuse_halves(value: JsonValue) -> None:
    """Refuse a text that ends within a character, which no system outside would take.

    Raises:
        Unreadable: There is one; the message names its place.
    """
    for place, text in _texts(value, (), keys=True):
        if not text.isascii() and (half := _HALF.search(text)):
            where, code = ".".join(map(str, place)) or "the text", ord(half[0])
            if _BYTE + 0x80 <= code <= _BYTE + 0xFF:
                raise Unreadable(
                    f"{where} has the byte 0x{code - _BYTE:x}, which is no UTF-8. Write it in UTF-8"
                )
            raise Unreadable(
                f"{where} has half a character, \\u{code:04x}, as programs write that cut texts. Leave it out"
            )


def _texts(value: JsonValue, place: Path, *, keys: bool = False) -> Iterator[tuple[Path, str]]:
    if isinstance(value, str):
        yield place, value
    elif isinstance(value, list):
        for number, each in enumerate(value):
            yield from _texts(each, (*place, number), keys=keys)
    elif isinstance(value, dict):
        for key, each in value.items():
            if keys:
                yield (*place, "a name"), key
            yield from _texts(each, (*place, key), keys=keys)
