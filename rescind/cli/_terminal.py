"""Escapes untrusted text for the terminal and quotes commands for the shell."""

from __future__ import annotations

import re
import shlex
import textwrap
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Self

from rich import text
from rich.console import Console, ConsoleOptions, RenderResult
from rich.segment import Segment

from rescind._core.protocol._formatting import escape_control_characters

_SHELL_SAFE_PATTERN = re.compile(r"[\w@%+=:,./-][\w@%+=:,./#-]*", re.ASCII)
"""Arguments that need no quoting. `#` starts a comment only at the start of an argument."""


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
        """Yield the lines, with each fact's continuation indented."""
        for label, fact in self.facts:
            lines = textwrap.wrap(
                escape_control_characters(f"{label}: {fact}"),
                options.max_width,
                initial_indent="  ",
                subsequent_indent="    ",
                break_long_words=False,
                break_on_hyphens=False,
            )
            yield Segment("\n".join([*lines, ""]))


def format_command(command: str, *args: str) -> str:
    """Build a shell command that is safe to paste. `args` are quoted; `command` is used verbatim."""
    quoted = [arg if _SHELL_SAFE_PATTERN.fullmatch(arg) else shlex.quote(arg) for arg in args]
    return " ".join([command, *quoted] if command else quoted)
