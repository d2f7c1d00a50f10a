"""What a terminal is told: text of others stays text there, and hints can be pasted into a shell."""

from __future__ import annotations

import re
import shlex
from typing import Any, Self

from rich import text

from rescind.protocol._formatting import visible

_PLAIN = re.compile(r"[\w@%+=:,./-][\w@%+=:,./#-]*", re.ASCII)
"""Words that a shell takes as they are; a number sign begins a comment only where a word begins."""


class Text(text.Text):
    """Rich's text, in which control characters are shown and not obeyed, so that none wipes what stands there."""

    def __init__(self, text: str = "", *style: Any, **options: Any) -> None:
        super().__init__(visible(text), *style, **options)

    def append(self, text: text.Text | str, style: Any = None) -> Self:
        """Add words in a style of their own."""
        super().append(visible(text) if isinstance(text, str) else text, style)
        return self


def command_line(command: str, *words: str) -> str:
    """A command to be pasted: the words are the program's whatever is in them; `command` is as people write it."""
    return " ".join(
        (
            *([command] if command else []),
            *(word if _PLAIN.fullmatch(word) else shlex.quote(word) for word in words),
        )
    )
