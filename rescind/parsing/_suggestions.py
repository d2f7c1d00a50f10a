"""Suggests corrections for misspelled names."""

import heapq
from collections.abc import Iterable
from difflib import get_close_matches

_MAX_CANDIDATES = 50
"""Longer lists are narrowed by common prefix and length before fuzzy matching."""

_MAX_LISTED_NAMES = 8


def nearest(name: str, known: Iterable[str]) -> str:
    """Return a sentence that lists similar names, or all names if none is similar and there are few. May be empty."""
    names = sorted(known)
    by_casefold = {candidate.casefold(): candidate for candidate in names}
    folded = name[:100].casefold()
    matches = get_close_matches(folded, _shortlist_candidates(folded, list(by_casefold)), n=3, cutoff=0.5)
    if matches:
        return f" Nearest: {', '.join(by_casefold[candidate] for candidate in matches)}."
    return f" Known: {', '.join(names)}." if 0 < len(names) <= _MAX_LISTED_NAMES else ""


class Nearest:
    """Suggests similar names at most `times` times, so that validation stays fast if there are many errors."""

    def __init__(self, times: int = 40) -> None:
        self._remaining = times

    def __call__(self, name: str, known: Iterable[str]) -> str:
        """Return a suggestion, or an empty string once the limit is reached."""
        self._remaining -= 1
        return nearest(name, known) if self._remaining >= 0 else ""


def _shortlist_candidates(name: str, names: list[str]) -> list[str]:
    if len(names) <= _MAX_CANDIDATES:
        return names
    return heapq.nsmallest(
        _MAX_CANDIDATES,
        names,
        key=lambda candidate: (-_common_prefix_length(candidate, name), abs(len(candidate) - len(name))),
    )


def _common_prefix_length(first: str, second: str) -> int:
    pairs = enumerate(zip(first, second, strict=False))
    return next((index for index, (a, b) in pairs if a != b), min(len(first), len(second)))
