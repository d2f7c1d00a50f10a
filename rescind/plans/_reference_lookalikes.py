"""Finds text that looks like a reference to a step, in any template syntax.

Syntaxes are grouped by how common they are in ordinary text. Every repetition is bounded, so a search is linear.
"""

import re
from collections.abc import Collection, Iterator, Mapping

_PATH = r"""[\w-]{1,130}+(?:(?:\.|->|::)[\w-]{1,64}+|\[["']?[\w-]{1,64}+["']?\]){0,8}+"""

_TEMPLATE = re.compile(
    rf"""
      (?:[$\#@%]?\{{[{{%]|[$\#@%]\{{) [^{{}}]{{1,200}}+ \}}\}}?     # Jinja, GitHub Actions, shell, Ruby
    | <[%<?] [^<>]{{1,200}}+ >>?                              # ERB, CircleCI
    | [$%(]\( [^()]{{1,200}}+ \)\)?                           # Tekton, printf, Concourse
    | \[\[ [^\[\]]{{1,200}}+ \]\]
    | \{{ \ ? {_PATH} (?:[:!][^\s{{}}]{{1,20}}+)? \ ? \}}       # str.format
    | \$ \.? {_PATH}                                         # variables, JSONPath
    """,
    re.VERBOSE,
)
"""Rare in ordinary text, so a step's ID is enough."""

_MARKED_TEXT = re.compile(
    rf"""
      < [^<>="@]{{1,200}}+ > | \[ [^\[\]",]{{1,200}}+ \] | \{{ [^{{}}",;]{{1,200}}+ \}}
    | % {_PATH} % | (?<!\w) (?:[@\#]|__) {_PATH}
    """,
    re.VERBOSE,
)
"""Also HTML, Markdown or JSON, so the text must name a step's result as well."""

_BARE_PATH = re.compile(rf"(?<![\w@-]){_PATH}(?!@)")
_NAME = re.compile(r"\w+(?:-\w+)*")
_WORD = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])|[0-9]+")
_STEP_BY_POSITION = re.compile(r"\b(steps? [0-9]+|(prev|previous|last) (step|result|output))\b")
_RESULT_WORDS = frozenset({"id", "output", "outputs", "response", "result", "results", "step", "steps"})


class ReferenceDetector:
    """Searches text for references to the given steps.

    Args:
        fields_by_step: The names of each step's result fields, by step ID.
    """

    def __init__(self, fields_by_step: Mapping[str, Collection[str]]) -> None:
        self._result_words = {
            _split_words(step): _RESULT_WORDS.union(*map(_split_words, fields))
            for step, fields in fields_by_step.items()
        }
        self._id_lengths = sorted({len(words) for words in self._result_words})

    def find(self, text: str) -> Iterator[str]:
        """Yield the parts of the text that look like references, the most certain first."""
        for part in dict.fromkeys(_TEMPLATE.findall(text)):
            if self._has_step_id(part) or self._has_step_result(part) or _has_step_position(part):
                yield part
        for part in dict.fromkeys(_MARKED_TEXT.findall(text)):
            if self._has_step_result(part) or _has_step_position(part):
                yield part
        for part in dict.fromkeys(_BARE_PATH.findall(text)):
            if not _NAME.fullmatch(part) and self._has_step_id(part) and self._has_step_result(part):
                yield part

    def _has_step_id(self, text: str) -> bool:
        return any(_split_words(name) in self._result_words for name in _NAME.findall(text))

    def _has_step_result(self, text: str) -> bool:
        """Return True if the text has a step's ID and, apart from it, a word for that step's result."""
        words = _split_words(text)
        return any(
            not result_words.isdisjoint(words[:start] + words[start + length :])
            for length in self._id_lengths
            for start in range(len(words) - length + 1)
            if (result_words := self._result_words.get(words[start : start + length]))
        )


def _has_step_position(text: str) -> bool:
    return bool(_STEP_BY_POSITION.search(" ".join(_split_words(text))))


def _split_words(text: str) -> tuple[str, ...]:
    """Split a name so that `make-invoice`, `makeInvoice` and `MAKE_INVOICE` are equal."""
    return tuple(word.lower() for word in _WORD.findall(text))
