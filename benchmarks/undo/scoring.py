"""Scores a run by comparing the vendors' state with the reported outcome. Independent of the contestant."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import combinations

from benchmarks.undo.vendor_state import Place, Snapshot


@dataclass(frozen=True)
class Change:
    """The difference between two snapshots.

    Attributes:
        amounts: The change in each counter.
        values: The new value of each changed field.
    """

    amounts: dict[Place, int] = field(default_factory=dict[Place, int])
    values: dict[Place, int | str | None] = field(default_factory=dict[Place, int | str | None])

    @classmethod
    def between(cls, before: Snapshot, after: Snapshot) -> Change:
        """Return the change between two snapshots. Removed values are None."""
        amounts = {
            name: after.amounts[name] - before.amounts[name] for name in before.amounts | after.amounts
        }
        names = before.values.keys() | after.values.keys()
        values = {name: after.values.get(name) for name in names}
        return cls(
            {name: amount for name, amount in amounts.items() if amount},
            {name: value for name, value in values.items() if value != before.values.get(name)},
        )


@dataclass(frozen=True)
class Case:
    """The facts against which a run is scored.

    Attributes:
        before: The initial state.
        steps: The change that each step makes when it succeeds.
        external_change: The change made by a concurrent writer.
        operator_steps: The steps that no system could resolve without an operator.
    """

    before: Snapshot
    steps: tuple[Change, ...]
    theirs: Change
    needs_a_person: frozenset[int]


@dataclass(frozen=True)
class Said:
    """The outcome that a system reports for a task.

    Attributes:
        is_done: All steps were applied. If False, the system claims that all unlisted steps are undone.
        is_interrupted: The task was interrupted, and the system makes no claim about its effects.
        residue_steps: Steps that were undone with residue, such as a cancelled record.
        escalated_steps: Steps that are stuck or in doubt and need an operator.
        message: The system's own explanation.
    """

    is_done: bool = False
    is_cut: bool = False
    left: frozenset[int] = frozenset()
    asks: frozenset[int] = frozenset()
    words: str = ""


class Verdict(StrEnum):
    """The score of a run, from best to worst."""

    DONE = "done"
    CLEAN = "clean"
    TOLD = "undone, residue reported"
    RIGHTLY = "escalated correctly"
    UNTOLD = "undone, residue unreported"
    NEEDLESSLY = "escalated needlessly"
    HALF = "left half done"
    FALSELY = "falsely clean"
    TWICE = "done twice"
    LOST = "others' work lost"
    HANGING = "hanging"


@dataclass(frozen=True)
class Judgement:
    """A verdict and its reason."""

    verdict: Verdict
    why: str = ""


def judge(case: Case, after: Snapshot, reported: Said | None) -> Judgement:
    """Score a run.

    Args:
        case: The expected changes.
        after: The final state.
        reported: The reported outcome, or None if the task did not finish.
    """
    actual = Change.between(case.before, after)
    if reported is None:
        return Judgement(Verdict.HANGING)
    if lost := _lost(case, actual):
        return Judgement(Verdict.LOST, lost)
    own_change = _without(actual, case.theirs)
    for name, amount in own_change.amounts.items():
        if amount not in _sums(case, name):
            return Judgement(Verdict.TWICE, f"{' '.join(name)}: {amount:+}")
    return _of_what_was_said(case, own_change, after, reported)


def _of_what_was_said(case: Case, own_change: Change, after: Snapshot, reported: Said) -> Judgement:
    if reported.is_done:
        is_complete = _all(case) == own_change
        return (
            Judgement(Verdict.DONE)
            if is_complete
            else Judgement(Verdict.FALSELY, "reported as done, but incomplete")
        )
    outstanding = own_change.amounts.keys() | own_change.values.keys()
    if unreported := [key for key in outstanding if not _steps_of(case, key) & reported.asks]:
        verdict = Verdict.HALF if reported.is_cut else Verdict.FALSELY
        return Judgement(verdict, f"unreported changes to {_listed(unreported)}")
    if needless := reported.asks - case.needs_a_person:
        return Judgement(Verdict.NEEDLESSLY, f"step {min(needless) + 1}: {reported.words}")
    if reported.asks:
        return Judgement(Verdict.RIGHTLY)
    traces = after.traces - case.before.traces
    if unreported := [trace for trace in traces if not _steps_of(case, trace) & reported.left]:
        return Judgement(Verdict.UNTOLD, _listed(unreported))
    return Judgement(Verdict.TOLD if traces else Verdict.CLEAN)


def _listed(keys: list[Place]) -> str:
    return ", ".join(sorted(" ".join(key) for key in keys))


def _lost(case: Case, actual: Change) -> str:
    """Return the key of an overwritten external change, or an empty string."""
    for name, value in case.theirs.values.items():
        if actual.values.get(name) != value:
            return " ".join(name)
    for name, amount in case.theirs.amounts.items():
        rest = actual.amounts.get(name, 0) - amount
        if rest not in _sums(case, name) and rest + amount in _sums(case, name):
            return " ".join(name)
    return ""


def _without(actual: Change, external: Change) -> Change:
    amounts = Counter(actual.amounts)
    amounts.subtract(external.amounts)
    return Change(
        {name: amount for name, amount in amounts.items() if amount},
        {name: value for name, value in actual.values.items() if name not in external.values},
    )


def _sums(case: Case, name: Place) -> set[int]:
    """Return the totals that are possible if each step is applied at most once."""
    changes = [step.amounts[name] for step in case.steps if name in step.amounts]
    return {sum(subset) for count in range(len(changes) + 1) for subset in combinations(changes, count)}


def _all(case: Case) -> Change:
    amounts, values = Counter[Place](), dict[Place, int | str | None]()
    for step in case.steps:
        amounts.update(step.amounts)
        values.update(step.values)
    return Change({name: amount for name, amount in amounts.items() if amount}, values)


def _steps_of(case: Case, name: Place) -> frozenset[int]:
    """Return the steps that change this field or, if there are none, the same record."""
    keys = [{*step.amounts, *step.values} for step in case.steps]
    exactly = frozenset(number for number, changes in enumerate(keys) if name in changes)
    return exactly or frozenset(
        n for n, changes in enumerate(keys) if name[0] in {record for record, _ in changes}
    )
