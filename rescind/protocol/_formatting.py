"""Text of others as a person has to see it: nothing in it can move the cursor, hide or turn what stands beside it."""

import re
import unicodedata
from collections.abc import Iterable
from typing import Any, cast

from pydantic import JsonValue

_GAP = "\u00a0\u00a0\u00a0"
"""Ends every cell: the Web UI's tables have no space between their columns, and Markdown drops ordinary spaces."""


def in_people(number: int) -> str:
    """So many people in words."""
    return "a person" if number == 1 else f"{number} different people"


_MARKUP = re.compile(r"[\\`*<\[|~]|&(?=#?\w+;)|(?<![^\W_])_|_(?![^\W_])")
"""What Markdown or HTML would take for its own within a line; an underscore inside a word is none."""

_BEGINNING = re.compile(r"^(?=[#+=>-])|^(\d+)(?=[.)])")
"""What would begin a heading, a list or a quotation."""


def in_markdown(text: str) -> str:
    """The text in one line, so that where Markdown is shown it looks as it is: nothing in it is markup or HTML."""
    line = _MARKUP.sub(r"\\\g<0>", visible(" ".join(text.split())))
    return _BEGINNING.sub(r"\1\\", line)


def code_block(text: str) -> list[str]:
    """The lines of a text as it is, by an indent: nothing in it is Markdown, and nothing in it can end the block."""
    return ["", *(f"    {line}" for line in visible(text).split("\n"))]


def fits_a_cell(text: str) -> bool:
    """Whether a cell shows all of a text: it is short, and has no spaces that HTML would leave out."""
    return len(text) <= _CELL and text == " ".join(text.split())


_CELL = 200
"""Characters of a cell."""


def table_row(cells: Iterable[str]) -> str:
    """One row of a Markdown table, each cell cut to 200 characters and without Markdown of its own."""
    return "| " + " | ".join(in_markdown(_cut(cell)) + _GAP for cell in cells) + " |"


def _cut(cell: str) -> str:
    text = " ".join(cell.split())
    return text if len(text) <= _CELL else text[: _CELL - 1] + "…"


_SHORT = 40
"""Characters of a request's field that is said in a step's words."""


def in_words(tool: str, request: JsonValue) -> str:
    """A step in words: its tool, and the short fields of its request."""
    fields: dict[str, Any] = cast("dict[str, Any]", request) if isinstance(request, dict) else {}
    words = (f"{name}={value}" for name, value in fields.items() if is_short(value))
    return " ".join((tool, *words))


def is_short(value: object) -> bool:
    """Whether a request's field is said in the step's words."""
    return isinstance(value, str | int) and len(str(value)) <= _SHORT


_HIDING = frozenset({"Cc", "Cf", "Cs", "Zl", "Zp"})
"""Categories of Unicode without a picture of their own: control and format characters, separators of lines."""


def visible(text: str) -> str:
    """The text with such characters as escapes; new lines stay."""
    return "".join(
        f"\\u{ord(each):04x}" if each != "\n" and unicodedata.category(each) in _HIDING else each
        for each in text
    )
