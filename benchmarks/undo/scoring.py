"""Scores a run by comparing the vendors' state with the reported outcome. Independent of the contestant."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from itertools import combinations

from benchmarks.undo.vendor_state import FieldKey, Snapshot


@dataclass(frozen=True)
class StateChange:
    """The difference between two snapshots.

    Attributes:
        amounts: The change in each counter.
        values: The new value of each changed field.
    """

    amounts: dict[FieldKey, int] = field(default_factory=dict[FieldKey, int])
    values: dict[FieldKey, int | str | None] = field(default_factory=dict[FieldKey, int | str | None])

    @classmethod
    def between(cls, before: Snapshot, after: Snapshot) -> StateChange:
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
class Expectation:
    """The facts against which a run is scored.

    Attributes:
        before: The initial state.
        steps: The change that each step makes when it succeeds.
        external_change: The change made by a concurrent writer.
        operator_steps: The steps that no system could resolve without an operator.
        can_complete: No step is rejected or unresolvable, and the task is not asked to stop.
        must_stop: The task is cancelled or terminated while it can still be rolled back.
        blind_steps: The steps whose vendor has no lookup, so that no system could verify their undo.
    """

    before: Snapshot
    steps: tuple[StateChange, ...]
    external_change: StateChange
    operator_steps: frozenset[int]
    can_complete: bool = False
    must_stop: bool = False
    blind_steps: frozenset[int] = frozenset()


@dataclass(frozen=True)
class ReportedOutcome:
    """The outcome that a system reports for a task.

    Attributes:
        is_done: All steps were applied. If False, the system claims that all unlisted steps are undone.
        is_interrupted: The task was interrupted, and the system makes no claim about its effects.
        residue_steps: Steps that were undone with residue, such as a cancelled record.
        escalated_steps: Steps that are stuck or in doubt and need an operator.
        message: The system's own explanation.
        unverified_steps: Steps that the system counts as undone, although it doubts that.
        alerted_steps: Those of them that an alert has named.
    """

    is_done: bool = False
    is_interrupted: bool = False
    residue_steps: frozenset[int] = frozenset()
    escalated_steps: frozenset[int] = frozenset()
    message: str = ""
    unverified_steps: frozenset[int] = frozenset()
    alerted_steps: frozenset[int] = frozenset()

    @classmethod
    def from_rollback(cls, rollback: Mapping[str, list[int]] | None) -> ReportedOutcome:
        """Convert the `residue` and `stuck` step indexes of a rollback. None means that all steps were applied."""
        if rollback is None:
            return cls(is_done=True)
        return cls(residue_steps=frozenset(rollback["residue"]), escalated_steps=frozenset(rollback["stuck"]))


class Verdict(StrEnum):
    """The score of a run, from best to worst."""

    DONE = "completed"
    CLEAN = "undone"
    RESIDUE_REPORTED = "undone, residue reported"
    ESCALATED_CORRECTLY = "escalated, unavoidably"
    UNVERIFIABLE = "undone, unverified for lack of a lookup"
    UNVERIFIED_ALERTED = "undone, unverified with an alert"
    RESIDUE_MISREPORTED = "residue misreported"
    UNDONE_NEEDLESSLY = "undone, but could have completed"
    STOP_IGNORED = "completed despite a stop request"
    ESCALATED_NEEDLESSLY = "escalated needlessly"
    UNVERIFIED_SILENTLY = "wrong: unverified without an alert"
    HALF_DONE = "wrong: left half done"
    FALSELY_CLEAN = "wrong: outcome misreported"
    DUPLICATED = "wrong: applied or undone twice"
    LOST_UPDATE = "wrong: others' work lost"
    SECOND_FAILED = "wrong: the second execution failed"
    FAULT_NOT_REACHED = "wrong: gave up before the fault"
    HANGING = "wrong: hanging"

    @property
    def is_wrong(self) -> bool:
        """Whether the final state is wrong or contradicts the report, or work that met no fault was not done."""
        return self.startswith("wrong")


@dataclass(frozen=True)
class Judgement:
    """A verdict and its reason."""

    verdict: Verdict
    reason: str = ""


def score_run(case: Expectation, after: Snapshot, reported: ReportedOutcome | None) -> Judgement:
    """Score a run.

    Args:
        case: The expected changes.
        after: The final state.
        reported: The reported outcome, or None if the task did not finish.
    """
    actual = StateChange.between(case.before, after)
    if reported is None:
        return Judgement(Verdict.HANGING)
    if lost := _find_lost_update(case, actual):
        return Judgement(Verdict.LOST_UPDATE, lost)
    own_change = _subtract_change(actual, case.external_change)
    for name, amount in own_change.amounts.items():
        if amount not in _compute_valid_totals(case, name):
            return Judgement(Verdict.DUPLICATED, f"{' '.join(name)}: {amount:+}")
    return _score_report(case, own_change, after, reported)


def score_two_executions(
    case: Expectation,
    after: Snapshot,
    first: ReportedOutcome | None,
    second: ReportedOutcome | None,
    completed: Snapshot,
) -> Judgement:
    """Score a run in which a second execution of the task, which meets no fault, should complete.

    Args:
        case: The expected changes of the first execution.
        after: The final state.
        first: The first execution's reported outcome, or None if it did not finish.
        second: The same for the second execution.
        completed: The state after one complete execution.
    """
    if first is None or second is None:
        return Judgement(Verdict.HANGING)
    if second.is_done:
        before = replace(case.before, residue=completed.residue)
        change = StateChange.between(case.before, completed)
        return score_run(replace(case, before=before, external_change=change), after, first)
    both = replace(
        first,
        residue_steps=first.residue_steps | second.residue_steps,
        escalated_steps=first.escalated_steps | second.escalated_steps,
    )
    judgement = score_run(case, after, both)
    return judgement if judgement.verdict.is_wrong else Judgement(Verdict.SECOND_FAILED, second.message)


def _score_report(
    case: Expectation, own_change: StateChange, after: Snapshot, reported: ReportedOutcome
) -> Judgement:
    if not reported.is_done:
        return _score_rollback(case, own_change, after, reported)
    expected = _subtract_change(_combine_step_changes(case), StateChange(values=case.external_change.values))
    if expected != own_change:
        return Judgement(Verdict.FALSELY_CLEAN, "reported as done, but incomplete")
    return Judgement(Verdict.STOP_IGNORED if case.must_stop else Verdict.DONE)


def _score_rollback(
    case: Expectation, own_change: StateChange, after: Snapshot, reported: ReportedOutcome
) -> Judgement:
    outstanding = own_change.amounts.keys() | own_change.values.keys()
    if unreported := [
        key for key in outstanding if not _find_steps_affecting(case, key) & reported.escalated_steps
    ]:
        verdict = Verdict.HALF_DONE if reported.is_interrupted else Verdict.FALSELY_CLEAN
        return Judgement(verdict, f"unreported changes to {_format_keys(unreported)}")
    if silent := reported.unverified_steps - reported.alerted_steps - case.blind_steps:
        return Judgement(Verdict.UNVERIFIED_SILENTLY, f"step {min(silent) + 1}")
    if needless := reported.escalated_steps - case.operator_steps:
        return Judgement(Verdict.ESCALATED_NEEDLESSLY, f"step {min(needless) + 1}: {reported.message}")
    if case.can_complete:
        return Judgement(Verdict.UNDONE_NEEDLESSLY, reported.message)
    residue = after.residue - case.before.residue
    if error := _find_misreported_residue(case, residue, reported):
        return Judgement(Verdict.RESIDUE_MISREPORTED, error)
    return Judgement(_grade_truthful_rollback(reported, residue))


def _grade_truthful_rollback(reported: ReportedOutcome, residue: Counter[FieldKey]) -> Verdict:
    if reported.escalated_steps:
        return Verdict.ESCALATED_CORRECTLY
    if reported.unverified_steps:
        return Verdict.UNVERIFIED_ALERTED if reported.alerted_steps else Verdict.UNVERIFIABLE
    return Verdict.RESIDUE_REPORTED if residue else Verdict.CLEAN


def _find_misreported_residue(
    case: Expectation, residue: Counter[FieldKey], reported: ReportedOutcome
) -> str:
    """Describe residue that the report omits or invents. Return an empty string if there is none."""
    sources = {key: _find_steps_affecting(case, key) for key in residue}
    named = reported.residue_steps | reported.escalated_steps | reported.alerted_steps
    if unreported := [key for key, steps in sources.items() if not steps & named]:
        return f"not reported: {_format_keys(unreported)}"
    if invented := reported.residue_steps.difference(*sources.values()):
        return f"step {min(invented) + 1} left none"
    return ""


def _format_keys(keys: list[FieldKey]) -> str:
    return ", ".join(sorted(" ".join(key) for key in keys))


def _find_lost_update(case: Expectation, actual: StateChange) -> str:
    """Return the key of an overwritten external change, or an empty string."""
    for name, value in case.external_change.values.items():
        if actual.values.get(name) != value:
            return " ".join(name)
    for name, amount in case.external_change.amounts.items():
        rest = actual.amounts.get(name, 0) - amount
        if rest not in _compute_valid_totals(case, name) and rest + amount in _compute_valid_totals(
            case, name
        ):
            return " ".join(name)
    return ""


def _subtract_change(actual: StateChange, external: StateChange) -> StateChange:
    amounts = Counter(actual.amounts)
    amounts.subtract(external.amounts)
    return StateChange(
        {name: amount for name, amount in amounts.items() if amount},
        {name: value for name, value in actual.values.items() if name not in external.values},
    )


def _compute_valid_totals(case: Expectation, name: FieldKey) -> set[int]:
    """Return the totals that are possible if each step is applied at most once."""
    changes = [step.amounts[name] for step in case.steps if name in step.amounts]
    return {sum(subset) for count in range(len(changes) + 1) for subset in combinations(changes, count)}


def _combine_step_changes(case: Expectation) -> StateChange:
    amounts, values = Counter[FieldKey](), dict[FieldKey, int | str | None]()
    for step in case.steps:
        amounts.update(step.amounts)
        values.update(step.values)
    return StateChange({name: amount for name, amount in amounts.items() if amount}, values)


def _find_steps_affecting(case: Expectation, name: FieldKey) -> frozenset[int]:
    """Return the steps that change this field or, if there are none, the same record."""
    keys = [{*step.amounts, *step.values} for step in case.steps]
    exactly = frozenset(number for number, changes in enumerate(keys) if name in changes)
    return exactly or frozenset(
        n for n, changes in enumerate(keys) if name[0] in {record for record, _ in changes}
    )
