"""Parses the policy's TOML, and names the invisible causes of syntax errors."""

import re
import tomllib
import unicodedata
from typing import Any

_ERROR_POSITION = re.compile(r"at line (?P<line>\d+), column (?P<column>\d+)")


def parse_toml(text: str) -> dict[str, Any]:
    """Return the document's table. Raise ValueError if it is invalid or nested too deeply."""
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ValueError(f"{error}{_describe_character(text, str(error))}") from None
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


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
