"""Turns the bytes that people, programs and models bring into text."""

import json
import re
import sys
from pathlib import Path

LARGEST = 4_000_000
"""Bytes that are read at most; Temporal carries less than two million."""

STANDARD_INPUT = Path("-")

_FENCED = re.compile(r"\s*(```|~~~)[\w-]*[ \t]*\n(?P<inside>.*)\n[ \t]*\1\s*", re.DOTALL)


class Unreadable(ValueError):
    """What was given can't be read; the message says where and what to write instead."""


def text_in(path: Path) -> str:
    """The text in a file, or from standard input where the path is `-`.

    Raises:
        Unreadable: There is no such file, it is too large, or it is no text.
    """
    try:
        if path == STANDARD_INPUT:
            data = sys.stdin.buffer.read(LARGEST + 1)
        else:
            with path.open("rb") as file:
                data = file.read(LARGEST + 1)
    except (OSError, ValueError) as error:  # a name with a NUL is a ValueError
        raise Unreadable(f"it can't be read: {error}") from None
    return decoded(data)


def decoded(data: bytes) -> str:
    """The text that the bytes stand for: UTF-8, or UTF-16 and UTF-32 as Windows writes them, without its first mark.

    Raises:
        Unreadable: It is too large, or in another encoding.
    """
    if len(data) > LARGEST:
        raise Unreadable(f"it has more than {LARGEST} bytes, which are the most")
    encoding = json.detect_encoding(data)
    try:
        return data.decode(encoding).removeprefix("\ufeff")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise Unreadable(f"line {line} has bytes that are no UTF-8. Save it as UTF-8") from None


def without_fence(text: str) -> str:
    """The text inside of a Markdown fence where all of it is in one, with its line numbers kept."""
    fenced = _FENCED.fullmatch(text)
    return "\n" * text.count("\n", 0, fenced.start("inside")) + fenced["inside"] if fenced else text
