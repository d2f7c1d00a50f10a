"""Reads and decodes input text."""

import json
import re
import sys
from pathlib import Path

MAX_INPUT_BYTES = 4_000_000
"""More than enough for any input: Temporal payloads are limited to about 2 MB."""

STANDARD_INPUT = Path("-")

_MARKDOWN_FENCE = re.compile(r"\s*(```|~~~)[\w-]*[ \t]*\n(?P<inside>.*)\n[ \t]*\1\s*", re.DOTALL)


class Unreadable(ValueError):
    """The input cannot be read or parsed. The message gives the location and a fix."""


def read_input_text(path: Path) -> str:
    """Read a file, or standard input if the path is `-`. Raise `Unreadable` on failure."""
    try:
        if path == STANDARD_INPUT:
            data = sys.stdin.buffer.read(MAX_INPUT_BYTES + 1)
        else:
            with path.open("rb") as file:
                data = file.read(MAX_INPUT_BYTES + 1)
    except (OSError, ValueError) as error:  # a path containing NUL raises ValueError
        raise Unreadable(f"cannot read the input: {error}") from None
    return decode_text(data)


def decode_text(data: bytes) -> str:
    """Decode UTF-8, or the UTF-16 and UTF-32 that Windows tools write, and strip the byte order mark."""
    if len(data) > MAX_INPUT_BYTES:
        raise Unreadable(f"the input exceeds the limit of {MAX_INPUT_BYTES} bytes")
    encoding = json.detect_encoding(data)
    try:
        return data.decode(encoding).removeprefix("\ufeff")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise Unreadable(f"line {line} is not valid UTF-8. Save the file as UTF-8") from None


def strip_markdown_fence(text: str) -> str:
    """Remove a Markdown code fence that encloses the whole text, preserving line numbers."""
    fenced = _MARKDOWN_FENCE.fullmatch(text)
    return "\n" * text.count("\n", 0, fenced.start("inside")) + fenced["inside"] if fenced else text
