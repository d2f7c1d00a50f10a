"""Judges a saga with a pivot by the provider's history and the alerts that arrived. It never reads the ledger."""

import itertools
import math
from collections.abc import Iterator
from typing import Literal, TypeAlias

from rescind.reconciliation import Alert
from tests.system.model.oracle import Rule, Violation, check_confirmations
from tests.system.model.provider import Effect, Provider, is_about_unfinished_saga
from tests.system.model.scenarios import Step, find_step_names

End: TypeAlias = Literal["committed", "undone", "kept"]
"""What an operator is finally told about the saga."""


def find_pivot_violations(provider: Provider, end: End | None) -> list[Violation]:
    """Judge a scenario. Without an `end`, check only what must hold at every moment."""
    provider.apply_late_calls()
    return list(_Oracle(provider).check(end))


def list_open_alerts(provider: Provider) -> list[Alert]:
    """Return the alerts since the last all-clear."""
    newest_first = (alert for _, alert in reversed(provider.received))
    return list(itertools.takewhile(lambda alert: alert.number, newest_first))


def can_fail_in_part(step: Step) -> bool:
    """Return whether the step can fail although it has an effect.

    Temporal retries a remote step without a lookup, so a retry can be rejected after an attempt that took effect.
    """
    is_rejected_retry = step.kind == "remote" and "error" in step.faults[1:]
    return bool(step.fails_halfway or step.pending_reads or is_rejected_retry)


class _Oracle:
    def __init__(self, provider: Provider) -> None:
        self._provider, self._steps = provider, provider.scenario.steps
        [self._saga] = provider.scenario.sagas
        assert self._saga.pivot
        self._pivot = self._saga.pivot
        names = list(self._steps)
        self._later = set(names[names.index(self._pivot.name) + 1 :])
        self._pivot_effect = next(iter(self._get_effects(self._pivot.name)), None)
        self._requested_at = provider.operator_undos.get(self._saga.name, math.inf)

    def _get_effects(self, step: str) -> list[Effect]:
        return [effect for effect in self._provider.effects if effect.call.step == step]

    def check(self, end: End | None) -> Iterator[Violation]:
        yield from self._check_duplicates()
        yield from self._check_undos()
        yield from self._check_alerts()
        yield from check_confirmations(self._provider, self._saga, is_committed=end == "committed")
        if not self._pivot_effect and any(map(self._get_effects, self._later)):
            yield Violation(Rule.WRONG_OUTCOME, "a later step ran, although the pivot has no effect")
        if end == "committed":
            yield from self._check_commit()
        for effect in self._provider.live_effects if end == "undone" else ():
            if effect.call.step not in self._provider.waived:
                yield Violation(Rule.FALSE_CLEAN, f"{effect.call.step} remains in an undone saga")
        if end and list_open_alerts(self._provider):
            yield Violation(Rule.UNREPORTED, f"the saga is {end}, but its alert has no all-clear")

    def _check_duplicates(self) -> Iterator[Violation]:
        """A later step that has failed with part of its effect is called again, once that part is undone."""
        for name, step in self._steps.items():
            for first, second in itertools.pairwise(self._get_effects(name)):
                was_undone = (first.removed_at or math.inf) < second.applied_at
                if not (was_undone and name in self._later and can_fail_in_part(step)):
                    yield Violation(Rule.DUPLICATE, f"{name} took effect twice")
            if step.has_lookup and any(effect.refunds > 1 for effect in self._get_effects(name)):
                yield Violation(Rule.UNDONE_TWICE, f"{name} was refunded twice")

    def _check_undos(self) -> Iterator[Violation]:
        """The pivot counts even if its request arrived after the undo, because until then it may have taken effect."""
        provider, pivot = self._provider, self._pivot_effect
        if not pivot:
            return
        in_savepoints = {
            step.name for group in self._saga.groups if group.is_savepoint for step in group.steps
        }
        for effect in provider.effects:
            name = effect.call.step
            if not effect.removed_at or name in in_savepoints:
                continue
            if name in self._later and can_fail_in_part(self._steps[name]):
                continue
            if effect.removed_at < self._requested_at:
                yield Violation(Rule.WRONGFUL_UNDO, f"{name} was undone past the pivot, without an operator")
            is_decided = {name, pivot.call.step} & provider.repaired or self._pivot.kind == "irreversible"
            if (
                name not in self._later
                and effect.removed_at < (pivot.removed_at or math.inf)
                and not is_decided
            ):
                yield Violation(Rule.WRONG_ORDER, f"{name} was undone before the pivot")

    def _check_commit(self) -> Iterator[Violation]:
        saga, live = self._saga, {effect.call.step: effect for effect in self._provider.live_effects}
        if not saga.can_commit:
            yield Violation(Rule.WRONG_OUTCOME, "the saga succeeded without a commit")
        for name in sorted(saga.kept_steps - live.keys()):
            yield Violation(Rule.LOST_WORK, f"{name} was committed, but has no effect")
        for name, effect in live.items():
            if effect.is_partial:
                yield Violation(Rule.LOST_WORK, f"{name} was committed with part of its writes")
            if name not in saga.committable_steps:
                yield Violation(Rule.FALSE_CLEAN, f"{name} remains, although its savepoint was rolled back")
        for group in (group for group in saga.groups if group.kind == "alternative"):
            names, fallback = ({step.name for step in steps} for steps in (group.steps, group.fallback))
            if (found := names & live.keys()) not in (fallback, names - fallback):
                yield Violation(Rule.FALSE_CLEAN, f"an alternative was committed with {sorted(found)}")

    def _check_alerts(self) -> Iterator[Violation]:
        """Nobody is alerted to what a lookup settles. A later alert can repeat what has been dealt with meanwhile."""
        pivot, named = self._pivot_effect, set[str]()
        for at, alert in self._provider.received:
            is_past_pivot = pivot and pivot.applied_at <= at
            if is_about_unfinished_saga(alert) and not is_past_pivot and _is_observable(self._pivot):
                yield Violation(
                    Rule.WRONG_ALERT, "the saga is reported as unfinished, but its pivot is absent"
                )
            names = {name for line in alert.effects for name in find_step_names(line.summary)}
            for name in sorted(names - named) if is_past_pivot and at < self._requested_at else ():
                step = self._steps[name]
                is_done = any(
                    each.applied_at <= at < (each.removed_at or math.inf) for each in self._get_effects(name)
                )
                if is_done and _is_observable(step) and not (can_fail_in_part(step) or step.undo_faults):
                    yield Violation(Rule.WRONG_ALERT, f"an alert names {name}, whose lookup finds its effect")
            named |= names


def _is_observable(step: Step) -> bool:
    return step.has_lookup and not step.lookup_faults
