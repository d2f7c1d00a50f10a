"""Judges a saga with a pivot by the provider's history and the alerts that arrived. It never reads the ledger."""

import itertools
import math
from collections.abc import Iterator
from typing import Literal, TypeAlias

from rescind.reconciliation import Alert
from tests.system.model.oracle import Rule, Violation, check_confirmations
from tests.system.model.provider import Effect, Provider, is_about_unfinished_saga
from tests.system.model.scenarios import PENDING_ALERT_SECONDS, SagaProgram, Step

End: TypeAlias = Literal["committed", "undone", "kept"]
"""What an operator is finally told about the saga."""


def find_pivot_violations(provider: Provider, saga: SagaProgram, end: End | None) -> list[Violation]:
    """Judge a saga. Without an `end`, check only what must hold at every moment."""
    provider.apply_late_calls()
    return list(_Oracle(provider, saga).check(end))


def list_alerts(provider: Provider, saga: SagaProgram) -> list[tuple[int, Alert]]:
    """Return the saga's alerts and all-clears, with their positions in the log."""
    is_alone, own = provider.scenario.first.shape == "one saga", provider.saga_ids.get(saga.name)
    return [(at, alert) for at, alert in provider.received if is_alone or alert.saga == own]


def list_open_alerts(provider: Provider, saga: SagaProgram) -> list[Alert]:
    """Return the saga's alerts since its last all-clear, newest first."""
    newest_first = (alert for _, alert in reversed(list_alerts(provider, saga)))
    recent = itertools.takewhile(lambda alert: alert.number, newest_first)
    return [alert for alert in recent if not _is_contradicted_confirmation(alert)]


def _is_contradicted_confirmation(alert: Alert) -> bool:
    """This notice leaves nothing to close, so it gets no all-clear, and can arrive after the saga's."""
    return any(finding.key.startswith("contradicted-confirm/") for finding in alert.questions)


def can_reject_retry(step: Step) -> bool:
    """Temporal retries a remote step without a lookup, so a retry can be rejected after an attempt that took effect."""
    return step.kind == "remote" and "error" in step.faults[1:]


def can_fail_in_part(step: Step) -> bool:
    """Return whether the step can fail although it has an effect."""
    return bool(step.fails_halfway or step.pending_reads or can_reject_retry(step))


class _Oracle:
    def __init__(self, provider: Provider, saga: SagaProgram) -> None:
        self._provider, self._saga, self._steps = provider, saga, {step.name: step for step in saga.steps}
        self._effects = [effect for effect in provider.effects if effect.call.step in self._steps]
        self._live = [effect for effect in self._effects if not effect.removed_at]
        assert self._saga.pivot
        self._pivot = self._saga.pivot
        names = list(self._steps)
        self._later = set(names[names.index(self._pivot.name) + 1 :])
        self._pivot_effect = next(iter(self._get_effects(self._pivot.name)), None)
        self._declined_pivots = [each for each in provider.declined if each.call.step == self._pivot.name]
        self._requested_at = provider.operator_undos.get(self._saga.name, math.inf)

    def _get_effects(self, step: str) -> list[Effect]:
        return [effect for effect in self._effects if effect.call.step == step]

    def check(self, end: End | None) -> Iterator[Violation]:
        yield from self._check_duplicates()
        yield from self._check_refunds()
        yield from self._check_undos()
        yield from self._check_alerts()
        yield from self._check_pending_pivot()
        yield from check_confirmations(self._provider, self._saga, is_committed=end == "committed")
        if not self._pivot_effect and any(map(self._get_effects, self._later)):
            yield Violation(Rule.WRONG_OUTCOME, "a later step ran, although the pivot has no effect")
        if end == "committed":
            yield from self._check_commit()
        for effect in self._live if end == "undone" else ():
            name = effect.call.step
            if not (name in self._provider.waived or self._provider.is_listed_manual_work(name)):
                yield Violation(Rule.FALSE_CLEAN, f"{name} remains in an undone saga")
        if end and list_open_alerts(self._provider, self._saga):
            yield Violation(Rule.UNREPORTED, f"{self._saga.name} is {end}, but its alert has no all-clear")

    def _check_duplicates(self) -> Iterator[Violation]:
        """A later step that has failed with part of its effect is called again, once that part is undone."""
        for name, step in self._steps.items():
            for first, second in itertools.pairwise(self._get_effects(name)):
                was_undone = (first.removed_at or math.inf) < second.applied_at
                if not (was_undone and name in self._later and can_fail_in_part(step)):
                    yield Violation(Rule.DUPLICATE, f"{name} took effect twice")

    def _check_refunds(self) -> Iterator[Violation]:
        for call in (effect.call for effect in self._effects if effect.refunds > 1):
            yield Violation(Rule.UNDONE_TWICE, f"{call.step} was refunded twice")

    def _check_undos(self) -> Iterator[Violation]:
        """The pivot counts even if its request arrived after the undo, because until then it may have taken effect."""
        provider, pivot = self._provider, self._pivot_effect
        if not pivot:
            return
        in_savepoints = {
            step.name for group in self._saga.groups if group.is_savepoint for step in group.steps
        }
        for effect in self._effects:
            name = effect.call.step
            if not effect.removed_at or name in in_savepoints:
                continue
            was_complete = 0 < effect.confirmed_at <= provider.decided.get(name, 0)
            if name in self._later and can_fail_in_part(self._steps[name]) and not was_complete:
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

    def _check_pending_pivot(self) -> Iterator[Violation]:
        """It holds back the rollback until it is declined. It then needs no compensation, and at first no operator."""
        provider, name, effect = self._provider, self._pivot.name, self._pivot_effect
        for declined, other in itertools.product(self._declined_pivots, self._effects):
            if (
                declined.applied_at
                < (other.removed_at or 0)
                < min(declined.removed_at or 0, self._requested_at)
            ):
                yield Violation(
                    Rule.WRONGFUL_UNDO, f"{other.call.step} was undone while the pivot was pending"
                )
        is_only_declined = self._declined_pivots and not effect
        if is_only_declined and provider.calls["remove", name] and self._requested_at == math.inf:
            yield Violation(Rule.WRONGFUL_UNDO, f"{name} was compensated, although it was declined")
        first = next(iter(self._declined_pivots), effect)
        if not (first and self._pivot.pending_reads):
            return
        for at, alert in list_alerts(provider, self._saga):
            is_early = 0 <= provider.arrivals[alert.key] - first.created < PENDING_ALERT_SECONDS - 1
            is_confirmed = effect and effect.is_complete and effect.confirmed_at <= at
            is_about_pivot = name in provider.list_named_steps(alert) or is_about_unfinished_saga(alert)
            if is_early and is_about_pivot and not is_confirmed:
                yield Violation(Rule.WRONG_ALERT, f"an alert did not give {name} time to settle")

    def _check_commit(self) -> Iterator[Violation]:
        saga, live = self._saga, {effect.call.step: effect for effect in self._live}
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

    def _find_rollback(self) -> float:
        """Return the position of the first compensation after the pivot was last declined."""
        declined_at = max(effect.removed_at for effect in self._declined_pivots)
        removals = (effect.removed_at or 0 for name in self._steps for effect in self._get_effects(name))
        return min((at for at in removals if at > declined_at), default=math.inf)

    def _check_alerts(self) -> Iterator[Violation]:
        """Nobody is alerted to what a lookup settles. A later alert can repeat what has been dealt with meanwhile."""
        pivot, named = self._pivot_effect, set[str]()
        for at, alert in list_alerts(self._provider, self._saga):
            is_past_pivot = pivot and pivot.applied_at <= at
            # An alert may be on its way when the payment is declined, but none follows the rollback.
            is_absent = not (is_past_pivot or (self._declined_pivots and at < self._find_rollback()))
            if is_about_unfinished_saga(alert) and is_absent and _is_observable(self._pivot):
                yield Violation(
                    Rule.WRONG_ALERT, "the saga is reported as unfinished, but its pivot is absent"
                )
            names = self._provider.list_named_steps(alert)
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
