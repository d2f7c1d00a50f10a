"""The changes that a successful run makes, learned from two runs so that generated values can be ignored."""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from decimal import Decimal
from difflib import SequenceMatcher
from typing import Self

from rescind.testing.saga._results import RemainingChange
from rescind.testing.saga._snapshot_diff import NUMBER, REMOVED_SUFFIX, invert_change, merge_replacements

_TIMESTAMP = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d[\d:.]*|datetime\.datetime\([\d, ]+")
"""Always ignored: two runs in the same second do not show that a timestamp varies."""

_TOKEN = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|\w+(?:\.\d+)?|.", re.DOTALL)
_ONE_VALUE = r"[^\s,]*"
_CHANGED_BY = " changed by "


@dataclass(frozen=True, slots=True)
class StateDifference:
    """The expected changes that a run lacks, and those that it has in addition."""

    missing: tuple[RemainingChange, ...]
    unexpected: tuple[RemainingChange, ...]

    def __len__(self) -> int:
        return len(self.missing) + len(self.unexpected)

    def __str__(self) -> str:
        return "; ".join(
            f"{label}: {what}"
            for label, changes in (("missing", self.missing), ("unexpected", self.unexpected))
            for what in merge_replacements([change.what for change in changes]).values()
        )


@dataclass(frozen=True, slots=True)
class _ExpectedChange:
    """A change, shown with `*` for each part that varies between runs."""

    change: RemainingChange
    pattern: re.Pattern[str]
    varies: bool


@dataclass(frozen=True, slots=True)
class ExpectedState:
    """The changes that one successful path through a workflow makes."""

    changes: tuple[_ExpectedChange, ...]

    @classmethod
    def from_runs(cls, first: Sequence[RemainingChange], second: Sequence[RemainingChange]) -> Self | None:
        """Learn which parts of each change vary. Return None if the runs made different numbers of changes."""
        ours = _normalize(first)
        theirs = Counter(change.what for change in _normalize(second))
        if len(ours) != theirs.total():
            return None
        expected: list[_ExpectedChange] = []
        for change in sorted(ours, key=lambda change: change.what not in theirs):
            partner = change.what if theirs[change.what] else _find_most_similar(change.what, list(+theirs))
            theirs[partner] -= 1
            expected.append(_generalize(change, partner))
        # Match the most specific patterns first, so that a wildcard does not take another pattern's change.
        return cls(tuple(sorted(expected, key=lambda item: (item.varies, -len(item.change.what)))))

    @property
    def varying(self) -> list[str]:
        """The changes that are compared only in part."""
        return [item.change.what for item in self.changes if item.varies]

    def includes(self, change: RemainingChange) -> bool:
        """Return whether the path makes such a change at all."""
        return any(item.pattern.fullmatch(_mask_timestamps(change.what)) for item in self.changes)

    def is_renewal(self, old: str, new: str) -> bool:
        """Return whether two items differ only in parts that vary. A number that changes by a fixed amount counts."""
        old = _mask_timestamps(old)
        new = _mask_timestamps(new)
        for item in self.changes:
            _, separator, amounts = item.change.what.rpartition(_CHANGED_BY)
            numeric_change = NUMBER.sub("N", new) + separator + amounts
            if separator and "*" not in amounts and item.pattern.fullmatch(numeric_change):
                return False
        return any(item.pattern.fullmatch(old) and item.pattern.fullmatch(new) for item in self.changes)

    def compare(self, changes: Sequence[RemainingChange]) -> StateDifference:
        """Match each expected change with one of a run's changes."""
        unmatched = _normalize(changes)
        missing = list[RemainingChange]()
        for item in self.changes:
            if match := next((change for change in unmatched if item.pattern.fullmatch(change.what)), None):
                unmatched.remove(match)
            else:
                missing.append(item.change)
        return StateDifference(tuple(missing), tuple(unmatched))


def drop_timestamp_changes(changes: Sequence[RemainingChange]) -> list[RemainingChange]:
    """Leave out each pair of changes that replaces an item with one that differs only in its timestamps."""
    remaining = Counter(_mask_timestamps(change.what) for change in changes)
    remaining -= Counter(invert_change(what) for what in remaining.elements())
    return [change for change in changes if _mask_timestamps(change.what) in remaining]


def _mask_timestamps(text: str) -> str:
    return _TIMESTAMP.sub("<time>", text)


def _normalize(changes: Sequence[RemainingChange]) -> list[RemainingChange]:
    masked = [RemainingChange(_mask_timestamps(change.what), change.whose) for change in changes]
    return [*masked, *_describe_numeric_changes(masked)]


def _describe_numeric_changes(changes: Sequence[RemainingChange]) -> Iterator[RemainingChange]:
    """Yield the amount by which each number changed, which is the same even if runs start from different balances."""
    by_shape = defaultdict[str, list[RemainingChange]](list)
    for change in changes:
        by_shape[NUMBER.sub("N", change.what.removesuffix(REMOVED_SUFFIX))].append(change)
    for shape, group in by_shape.items():
        if [change.what.endswith(REMOVED_SUFFIX) for change in group] == [False, True]:
            new, old = (map(Decimal, NUMBER.findall(change.what)) for change in group)
            amounts = (f"{float(after - before):+.12g}" for after, before in zip(new, old, strict=False))
            yield RemainingChange(shape + _CHANGED_BY + ", ".join(amounts), group[0].whose)


def _find_most_similar(text: str, candidates: Sequence[str]) -> str:
    tokens = _TOKEN.findall(text)
    same_kind = [
        other for other in candidates if other.endswith(REMOVED_SUFFIX) == text.endswith(REMOVED_SUFFIX)
    ]
    return max(
        same_kind or candidates,
        key=lambda other: SequenceMatcher(None, tokens, _TOKEN.findall(other)).ratio(),
    )


def _generalize(change: RemainingChange, other: str) -> _ExpectedChange:
    shown = pattern = ""
    for ours, theirs in _align_tokens(_TOKEN.findall(change.what), _TOKEN.findall(other)):
        wildcard = _ONE_VALUE if re.fullmatch(_ONE_VALUE, ours + theirs) else ".*"
        shown += ours if ours == theirs else "*"
        pattern += re.escape(ours) if ours == theirs else wildcard
    compiled = re.compile(pattern, re.DOTALL)
    return _ExpectedChange(RemainingChange(shown, change.whose), compiled, varies=change.what != other)


def _align_tokens(ours: list[str], theirs: list[str]) -> list[tuple[str, str]]:
    if len(ours) == len(theirs):
        return list(zip(ours, theirs, strict=True))
    blocks = SequenceMatcher(None, ours, theirs, autojunk=False).get_opcodes()
    return [("".join(ours[a:b]), "".join(theirs[c:d])) for _, a, b, c, d in blocks]
