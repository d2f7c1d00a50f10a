"""Decides whether a rule's pattern can match the name of any tool, even one that no worker has yet.

A state machine describes the valid tool names. The check feeds it the pattern one element at a time, and tracks the
states that some matching text could have reached. The pattern is accepted if it can end where a name can.
"""

import re
import string
from fnmatch import fnmatchcase
from functools import lru_cache

_PATTERN_ELEMENT = re.compile(r"\[!?+\]?+[^\]]*\]|.", re.DOTALL)
"""An element of an `fnmatch` pattern: a class such as `[!a-c]`, or one character, which may be a wildcard."""

_LETTERS = string.ascii_lowercase
_OTHER_CHARACTERS = f"{string.digits}_"

_TRANSITIONS = {
    "start": {_LETTERS: "first word"},
    "first word": {_LETTERS: "first word", _OTHER_CHARACTERS: "first word", ".": "dot"},
    "dot": {_LETTERS: "later word"},
    "later word": {_LETTERS: "later word", _OTHER_CHARACTERS: "later word", ".": "dot"},
}
"""For each state, the next state after each group of characters. A name can end only in a later word.

The machine must accept the same names as `_TOOL_NAME_PATTERN` in `contract/_tool.py`.
"""


def require_matchable_pattern(pattern: str) -> str:
    """Return the pattern, or raise ValueError if it can match no tool name.

    Such a rule would never apply, so the tools that it was meant for would fall to a later rule.
    """
    states = {"start"}
    for element in _PATTERN_ELEMENT.findall(pattern):
        if element == "*":
            # A star matches any number of characters, or none. No path through the machine needs more steps than this.
            for _ in range(len(_TRANSITIONS)):
                states |= _advance(states, element)
        else:
            states = _advance(states, element)
    if "later word" not in states:
        raise ValueError(
            f"{pattern!r} can match no tool, whose names are lower-case words joined by dots, such as "
            "payments.refund, or activity.charge for the activity charge; write one rule for each name or pattern, "
            "without spaces"
        )
    return pattern


def _advance(states: set[str], element: str) -> set[str]:
    """Return the states that follow any of `states` after one character that the element matches."""
    return {
        target
        for state in states
        for characters, target in _TRANSITIONS[state].items()
        if _can_match(element, characters)
    }


@lru_cache
def _can_match(element: str, characters: str) -> bool:
    return any(fnmatchcase(character, element) for character in characters)
