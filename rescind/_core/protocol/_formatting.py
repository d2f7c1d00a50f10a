"""Formats untrusted text for display, so that it cannot inject markup, move the cursor or hide other text."""

import re
import unicodedata
from collections.abc import Collection, Iterable
from typing import cast

from pydantic import BaseModel, JsonValue

from rescind._core.contract._errors import truncate_text
from rescind._core.contract._sensitive import find_sensitive_names, mask_fields

_CELL_PADDING = "\u00a0\u00a0\u00a0"
"""Web UI tables have no space between columns, and Markdown drops ordinary trailing spaces."""

_INLINE_MARKUP_PATTERN = re.compile(r"[\\`*<\[|~]|&(?=#?\w+;)|(?<![^\W_])_|_(?![^\W_])")
"""Inline Markdown or HTML syntax. An underscore inside a word is not markup."""

_BLOCK_MARKUP_PATTERN = re.compile(r"^(?=[#+=>-])|^(\d+)(?=[.)])")
"""The start of a heading, list or block quote."""

_MAX_CELL_CHARS = 200

_MAX_SUMMARY_FIELD_CHARS = 40

_INVISIBLE_CATEGORIES = frozenset({"Cc", "Cf", "Cs", "Zl", "Zp"})
"""Unicode categories without a glyph: control, format, surrogate, and line and paragraph separators."""


def format_approver_count(number: int) -> str:
    """Format the number of required approvers."""
    return "1 approver" if number == 1 else f"{number} different approvers"


def escape_markdown(text: str) -> str:
    """Collapse text to one line and escape Markdown and HTML."""
    line = _INLINE_MARKUP_PATTERN.sub(r"\\\g<0>", escape_control_characters(" ".join(text.split())))
    return _BLOCK_MARKUP_PATTERN.sub(r"\1\\", line)


def format_code_block(text: str) -> list[str]:
    """Format text as an indented code block, which its content cannot close as it could a fenced one."""
    return ["", *(f"    {line}" for line in escape_control_characters(text).split("\n"))]


def fits_in_table_cell(text: str) -> bool:
    """Return whether a table cell can show the text without truncating it or collapsing whitespace."""
    return len(text) <= _MAX_CELL_CHARS and text == " ".join(text.split())


def table_row(cells: Iterable[str]) -> str:
    """Format a Markdown table row, truncating and escaping each cell."""
    truncated = (truncate_text(" ".join(cell.split()), _MAX_CELL_CHARS) for cell in cells)
    return "| " + " | ".join(escape_markdown(cell) + _CELL_PADDING for cell in truncated) + " |"


def format_step_summary(tool: str, request: BaseModel | JsonValue, sensitive: Collection[str] = ()) -> str:
    """Return the tool name followed by the request's short fields. Long ones are visible in the activity input.

    The fields named in `sensitive` are masked, and so are those that a model marks as sensitive.
    """
    if not isinstance(request, BaseModel | dict):
        return tool
    fields = request.items() if isinstance(request, dict) else request
    short: JsonValue = {name: f"{value}" for name, value in fields if fits_in_summary(value)}
    if isinstance(request, BaseModel):
        sensitive = (*sensitive, *find_sensitive_names(type(request)))
    pairs = (
        f"{name}={value}" for name, value in cast("dict[str, str]", mask_fields(short, sensitive)).items()
    )
    return " ".join((tool, *pairs))


def mask_stored_request(request: JsonValue, origin: dict[str, JsonValue] | None) -> JsonValue:
    """Mask the fields of a request from the ledger that were sensitive when its step ran."""
    undo = cast("dict[str, list[str]]", (origin or {}).get("undo", {}))
    return mask_fields(request, undo.get("sensitive", ()))


def fits_in_summary(value: object) -> bool:
    """Return whether a request value is short enough for a step summary."""
    return isinstance(value, str | int) and len(str(value)) <= _MAX_SUMMARY_FIELD_CHARS


def escape_control_characters(text: str) -> str:
    """Replace control and other invisible characters, except newlines, with Unicode escapes."""
    if text.isprintable():
        return text
    return "".join(
        f"\\u{ord(char):04x}"
        if char != "\n" and unicodedata.category(char) in _INVISIBLE_CATEGORIES
        else char
        for char in text
    )
