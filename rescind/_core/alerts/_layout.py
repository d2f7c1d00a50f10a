"""The parts of an alert's text, from which both the full text and the shortened one are rendered.

`_models.py` fills a `Layout` from an alert's fields, and `_shorten.py` chooses lines by their place in it. So a label
can be reworded without changing what a short message omits. Only the two `parse_*` functions read any wording, because
an action and an error are stored as plain text. They must also understand the texts that earlier releases stored.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass, field

from rescind._core.contract._stored_texts import split_advice
from rescind._core.protocol._formatting import escape_control_characters

_INDENT = "    "

# The wording of a stored `to_do`. See `parse_action`.
_BREAK_BEFORE_INSTRUCTION = re.compile(r"\n(?! *rescind )")
_SHOW_COMMAND = "  rescind show "
_PREVENTION = "To prevent this "


@dataclass(frozen=True, eq=False)
class Line:
    """A part of the text that is kept or omitted as a unit. Lines are compared by identity, since texts can repeat.

    Attributes:
        text: The line with its label and indentation.
        prevention: The end of the line, if it tells programmers how to prevent the alert. It can be omitted separately.
        commands: The commands below the line. They never appear without it, because it may warn of a second refund.
    """

    text: str
    prevention: str = ""
    commands: tuple[str, ...] = ()

    def render(self, *, with_prevention: bool = True) -> str:
        """Return the line and its commands, with invisible characters escaped."""
        text = self.text + self.prevention if with_prevention else self.text
        return escape_control_characters("\n".join([text, *self.commands]).replace("\n", f"\n{_INDENT}"))


@dataclass(frozen=True, eq=False)
class HeaderLine(Line):
    """A line below the headline. A short text keeps one that `is_urgent` in preference to a second item."""

    is_urgent: bool = False


@dataclass(frozen=True, eq=False)
class Instruction(Line):
    """A line of an item's action.

    Attributes:
        is_prevention: Whether the whole line tells programmers how to prevent the alert.
        offers_show: Whether its commands include `rescind show`, which changes nothing.
    """

    is_prevention: bool = False
    offers_show: bool = False


@dataclass(frozen=True)
class Item:
    """An unresolved step or a finding.

    Attributes:
        description: What is wrong. A short text may cut these lines to make room for the action.
        details: Facts such as the call's arguments, from the least to the most useful.
        action: What the operator should do, in order.
        separator: The blank line before the item in an alert.
    """

    description: list[Line]
    details: list[Line]
    action: list[Instruction]
    separator: Line = field(default_factory=lambda: Line(""))

    def list_lines(self) -> list[Line]:
        """Return the lines in the order in which they are shown, without the separator."""
        return [*self.description, *self.details, *self.action]


@dataclass(frozen=True)
class Layout:
    """A whole alert. The `footer` has everything after the items, including its own blank lines."""

    headline: Line
    header: list[HeaderLine]
    items: list[Item]
    footer: list[Line]

    def list_lines(self) -> list[Line]:
        """Return the lines in the order in which they are shown."""
        lines = [self.headline, *self.header]
        for item in self.items:
            lines += [item.separator, *item.list_lines()]
        return lines + self.footer


def render_lines(lines: Iterable[Line]) -> str:
    """Return the full text of these lines."""
    return "\n".join(line.render() for line in lines)


def parse_action(label: str, to_do: str) -> list[Instruction]:
    """Split a stored `to_do` into its instructions, of which the first gets the label.

    - A further line that begins with `rescind `, after any spaces, is a command of the instruction above it.
      `format_options` writes commands that way.
    - "To prevent this " begins advice to programmers, which lasts until the end of its line. The advice either follows
      a full stop, or is a further line of its own.
    """
    instructions: list[Instruction] = []
    for part in _BREAK_BEFORE_INSTRUCTION.split(to_do):
        is_first = not instructions
        line, *commands = part.split("\n")
        text, prevention = _split_after_full_stop(line, f". {_PREVENTION}")
        instructions.append(
            Instruction(
                text=(label if is_first else _INDENT) + text,
                prevention=prevention,
                commands=tuple(commands),
                is_prevention=not is_first and line.startswith(_PREVENTION),
                offers_show=any(command.startswith(_SHOW_COMMAND) for command in commands),
            )
        )
    return instructions


def parse_problem(label: str, what: str) -> Line:
    """Return the line for a finding's problem. It may end with a stored error, to which Rescind has added advice."""
    text, prevention = split_advice(what)
    return Line(label + text, prevention=prevention)


def _split_after_full_stop(text: str, marker: str) -> tuple[str, str]:
    """Split a text after the full stop with which `marker` begins. Without the marker, the second part is empty."""
    position = text.find(marker)
    if position < 0:
        return text, ""
    return text[: position + 1], text[position + 1 :]
