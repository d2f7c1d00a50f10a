"""Shortens an alert's text for a service that limits its length, by leaving out the lines that matter least."""

from __future__ import annotations

import re
import textwrap

_CUT = "\n… The worker's log has the rest."

_LINE_BREAK = re.compile(r"\n(?! +rescind )")
"""A command is never separated from the line above it, which may warn that it refunds twice."""

_DETAILS = ("  call: ", "  result: ", "  compensation: ", "  error: ", "    To prevent this ")

_MIN_DESCRIPTION_CHARS = 250


def shorten_alert_text(text: str, limit: int) -> str:
    """Return `Alert.text` in at most `limit` characters.

    The headline and the advice about the first step or finding are kept first. The link, the advice about the others,
    and details such as the arguments fill the remaining room.
    """
    if len(text) <= limit:
        return text
    lines = _LINE_BREAK.split(text)
    excerpt = _Excerpt(lines, max(limit - len(_CUT), 1))
    items = _find_items(lines)
    advice = [[index for index in item if not lines[index].startswith(_DETAILS)] for item in items]
    first = advice[0] if advice else []
    header = range(lines.index(""))
    if not excerpt.keep(*first):
        for index in first:  # advice to programmers is given up before any description, which may warn too
            lines[index] = re.sub(r"(?<=\.) To prevent this .*", "", lines[index])
    if not excerpt.keep(*first):
        excerpt.keep_in_part(first)
    for index in header:
        if lines[index].startswith(("http", "The wait expires")):
            excerpt.keep(index)
    excerpt.keep(*(index for each in advice for index in each))
    # The later details are the more useful ones. An all-clear has only a line for each step that was resolved.
    for index in (*sorted({*items[0]} - {*first}, reverse=True), *header) if items else range(len(lines)):
        excerpt.keep(index)
    for item, essentials in zip(items[1:], advice[1:], strict=True):
        if not (excerpt.keep(*item) or excerpt.keep(*essentials)):
            break
    return (excerpt.join().rstrip() + _CUT)[:limit]


class _Excerpt:
    """The headline and the further lines that were chosen, in their original order."""

    def __init__(self, lines: list[str], room: int) -> None:
        self._lines = lines
        self._room = room
        self._kept = {0}

    def join(self, *further: int) -> str:
        return "\n".join(self._lines[index] for index in sorted({*self._kept, *further}))

    def keep(self, *indexes: int) -> bool:
        """Add all of these lines, or none if they do not fit."""
        if fits := len(self.join(*indexes)) <= self._room:
            self._kept.update(indexes)
        return fits

    def keep_in_part(self, advice: list[int]) -> None:
        """Stop at the first line that does not fit, because a later command may be unsafe without it, unlike `show`."""
        width = min(self._room, max(self._room // 4, _MIN_DESCRIPTION_CHARS))
        has_gap = False
        for index in (0, *advice):
            line = self._lines[index] = _shorten_line(self._lines[index], width)
            if not has_gap or "\n      rescind show " in line:
                has_gap |= not self.keep(index)


def _find_items(lines: list[str]) -> list[range]:
    """Return the indexes of each step or finding, including the blank line before it."""
    starts = [index for index, line in enumerate(lines) if not line]
    blocks = map(range, starts, starts[1:])
    return [block for block in blocks if any(lines[index].startswith("  action: ") for index in block)]


def _shorten_line(line: str, width: int) -> str:
    """Make room for commands by cutting a description, which may end in a long error. An action stays whole."""
    if len(line) <= width or line.startswith(("  action: ", "    ")):
        return line
    return textwrap.wrap(line, max(width - 1, 1))[0] + "…"
