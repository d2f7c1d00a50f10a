"""Escapes untrusted text and lays it out for the terminal."""

import textwrap
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Self

from rich import text
from rich.box import SIMPLE_HEAD
from rich.console import Console, ConsoleOptions, RenderResult
from rich.padding import Padding
from rich.segment import Segment
from rich.table import Table

from rescind._core.ledger._operator_calls import OpenEffect, OpenSaga
from rescind._core.protocol._formatting import escape_control_characters
from rescind._operator._unresolved import suggest_commands

_MIN_DETAILS_WIDTH = 40

_COLUMN_GAP = 3


class Text(text.Text):
    """Rich text that escapes control characters, so that untrusted text cannot overwrite earlier output."""

    def __init__(self, text: str = "", *style: Any, **options: Any) -> None:
        super().__init__(escape_control_characters(text), *style, **options)

    def append(self, text: text.Text | str, style: Any = None) -> Self:
        """Append escaped text with an optional style."""
        super().append(escape_control_characters(text) if isinstance(text, str) else text, style)
        return self


@dataclass(frozen=True, slots=True)
class Facts:
    """Labelled lines that wrap only at spaces, so that an ID can be copied. Print them with `crop=False`."""

    facts: Iterable[tuple[str, str]]

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        """Yield the lines, with each fact's continuation indented. An action's indented lines are commands."""
        for label, fact in self.facts:
            first, *rest = fact.split("\n") if label == "action" else [fact]
            lines = _wrap(f"{label}: {first}", "  ", options.max_width)
            for line in rest:
                is_command = line.startswith(" ")
                lines += [f"    {line}"] if is_command else _wrap(line, "    ", options.max_width)
            yield Segment(escape_control_characters("\n".join([*lines, ""])))


def _wrap(line: str, indent: str, width: int) -> list[str]:
    return textwrap.wrap(
        escape_control_characters(line),
        width,
        initial_indent=indent,
        subsequent_indent="    ",
        break_long_words=False,
        break_on_hyphens=False,
    )


def render_commands(saga: OpenSaga, effect: OpenEffect, command: str) -> Text:
    """Render the commands for a step that is being undone."""
    return Text("\n".join(f"  {line}" for line in suggest_commands(saga, effect, command)), "dim")


class DetailsTable:
    """A table whose last column has free text. If that would be narrow or break a word, it goes below each row."""

    def __init__(self, *titles: str) -> None:
        self._titles = titles
        self._rows = list[Sequence[text.Text]]()

    def add_row(self, *cells: text.Text | str) -> None:
        """Add a row. Plain strings are escaped."""
        self._rows.append([Text(cell) if isinstance(cell, str) else cell for cell in cells])

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        """Yield the layout that suits the terminal's width."""
        header = [Text(title, "bold") for title in self._titles]
        *columns, details = zip(header, *self._rows, strict=True)
        widths = [max(cell.cell_len for cell in column) for column in columns]
        longest_word = max(len(word) for cell in details for word in cell.plain.split())
        room = options.max_width - sum(widths) - _COLUMN_GAP * len(widths) - 2
        if room >= max(_MIN_DETAILS_WIDTH, longest_word):
            table = Table(*self._titles, box=SIMPLE_HEAD, padding=(0, 1), show_edge=False)
            for column in table.columns[:-1]:
                column.no_wrap = True
            for row in self._rows:
                table.add_row(*row)
            yield table
            return
        for *cells, detail in (header, *self._rows):
            line = Text(" ")
            for cell, width in zip(cells, widths, strict=True):
                line.append(cell).append(" " * (width - cell.cell_len + _COLUMN_GAP))
            line.rstrip()
            yield line
            if detail and detail is not header[-1]:
                yield Padding(detail, (0, 0, 0, 7), expand=False)
