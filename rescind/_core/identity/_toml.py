"""Parses the policy's TOML within a limit on nesting, and names the invisible causes of syntax errors."""

import re
import tomllib
import unicodedata
from typing import Any

_MAX_DEPTH = 10

_TOKEN = re.compile(
    r'''"""(?:[^"\\]|\\.|"(?!""))*+"{0,5}'''  # a multi-line basic string, which may end with two extra quotes
    r"""|"(?:[^"\\\n]|\\.)*+"?"""  # a basic string
    r"|'''(?:[^']|'(?!''))*+'{0,5}"  # a multi-line literal string
    r"|'[^'\n]*+'?"  # a literal string
    r"|#[^\n]*"  # a comment
    r"|[][{}.,=\n]",  # a character that gives the document its structure
    re.DOTALL,
)
"""The tokens that matter for nesting. Strings and comments are matched only so that their content is not counted.

The quantifiers are possessive and the closing quotes optional, so that matching takes linear time on any input.
"""

_ERROR_POSITION = re.compile(r"at line (?P<line>\d+), column (?P<column>\d+)")


def parse_toml(text: str) -> dict[str, Any]:
    """Return the document's table. Raise ValueError if it is invalid or nested too deeply."""
    _require_shallow(text)
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ValueError(f"{error}{_describe_character(text, str(error))}") from None


def _require_shallow(text: str) -> None:
    """Raise ValueError if brackets or dotted keys are nested too deeply.

    `tomllib` recurses into brackets, and needs quadratic time and memory for a dotted key, so this check runs first.
    """
    brackets = 0  # how many are open
    dots = 0  # in the current key or value
    for match in _TOKEN.finditer(text):
        symbol = match[0]
        if symbol in ("[", "{"):
            brackets += 1
        elif symbol in ("]", "}"):
            brackets -= 1
        elif symbol == ".":
            dots += 1
        elif symbol in (",", "=", "\n"):
            dots = 0
        if max(brackets, dots) > _MAX_DEPTH:
            raise ValueError(f"it is nested more than {_MAX_DEPTH} levels deep")


def _describe_character(text: str, message: str) -> str:
    """Name the character at the error if it is not plain ASCII, such as a word processor's quote or space."""
    position = _ERROR_POSITION.search(message)
    if position is None:
        return ""
    line = text.split("\n")[int(position["line"]) - 1]
    column = int(position["column"])
    character = line[column - 1 : column]  # empty at the end of the line, which counts as plain ASCII below
    if character == "`":
        return "; remove the Markdown fence or backticks"
    if character.isascii() and character.isprintable():
        return ""
    name = unicodedata.name(character, "control character").lower()
    return f", at the {name} U+{ord(character):04X}; use plain quotes and spaces, and quote names"
