"""Decides whether a rule's pattern can match the name of any tool, even one that no worker has yet."""

import re
import string
from fnmatch import fnmatchcase
from functools import lru_cache

_PATTERN_ELEMENT = re.compile(r"\[!?+\]?+[^\]]*\]|.", re.DOTALL)
_LETTERS = string.ascii_lowercase
_OTHER_CHARACTERS = f"{string.digits}_"

_TRANSITIONS = {
    "start": {_LETTERS: "first word"},
    "first word": {_LETTERS: "first word", _OTHER_CHARACTERS: "first word", ".": "dot"},
    "dot": {_LETTERS: "later word"},
    "later word": {_LETTERS: "later word", _OTHER_CHARACTERS: "later word", ".": "dot"},
}
"""The names that `Tool` accepts, as a state machine. A name can end only in a later word."""


def require_matchable_pattern(pattern: str) -> str:
    """Return the pattern, or raise ValueError: the tools that it was meant for would fall to a later rule."""
    states = {"start"}
    for element in _PATTERN_ELEMENT.findall(pattern):
        for _ in range(len(_TRANSITIONS) if element == "*" else 1):
            reached = {
                target
                for state in states
                for characters, target in _TRANSITIONS[state].items()
                if _can_match(element, characters)
            }
            states = states | reached if element == "*" else reached
    if "later word" not in states:
        raise ValueError(
            f"{pattern!r} can match no tool, whose names are lower-case words joined by dots, such as "
            "payments.refund, or activity.charge for the activity charge; write one rule for each name or pattern, "
            "without spaces"
        )
    return pattern


@lru_cache
def _can_match(element: str, characters: str) -> bool:
    return any(fnmatchcase(character, element) for character in characters)
