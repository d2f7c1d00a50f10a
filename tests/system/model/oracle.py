"""Compares the provider's state and log with what callers and operators were told. It never reads the ledger."""

import itertools
import math
import re
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from itertools import pairwise
from typing import get_args

from temporalio.exceptions import ActivityError, ApplicationError

from rescind.reconciliation import Alert
from tests.support.exemptions import Exemption
from tests.system.model.provider import OUTSIDE_WRITER, Effect, Provider
from tests.system.model.scenarios import (
    FAILING_WORK,
    PERMANENT_FAULTS,
    READ_ONLY_CALL,
    UNDECLARED_CALLS,
    Outcome,
    SagaProgram,
    Scenario,
    SpecialKind,
)

_OUTSIDE_CAUSES = ("cancel", "terminate", "timeout", "rollback")
"""The interruptions that roll a saga back although its block has not asked for that."""


class Rule(Enum):
    """The ways in which a scenario can break a guarantee."""

    DUPLICATE = auto()
    FALSE_CLEAN = auto()
    LOST_WORK = auto()
    NOT_ISOLATED = auto()
    WRONG_ORDER = auto()
    WRONG_OUTCOME = auto()
    LEDGER_DISAGREES = auto()
    WRONGFUL_UNDO = auto()
    UNDONE_TWICE = auto()
    WRONG_ALERT = auto()
    PLAIN_TEXT = auto()
    UNCONFIRMED = auto()
    """A saga has committed, or made its next step, while an effect was pending."""
    UNREPORTED = auto()
    """An alert is missing, but a later sweep can still send it."""
    STALL = auto()
    """Recovery can still correct this."""


PENDING_RULES = frozenset({Rule.UNREPORTED, Rule.STALL})


@dataclass(frozen=True)
class Violation:
    """A broken guarantee."""

    rule: Rule
    message: str


@dataclass(frozen=True)
class Observation:
    """A saga's outcome, and the position in the provider's log at which a caller learned it."""

    outcome: Outcome
    at: int


def find_violations(provider: Provider, observations: Mapping[str, Observation]) -> list[Violation]:
    """Judge a scenario whose workflows have closed."""
    provider.apply_late_calls()
    return list(_Oracle(provider, observations).check())


def list_passed_calls(provider: Provider, saga: SagaProgram) -> set[str]:
    """Return the undeclared calls that reached the provider after an effect of the saga that is now undone."""
    undone = [
        each.applied_at for each in provider.effects if each.call.step in saga.kept_steps and each.removed_at
    ]
    return {
        UNDECLARED_CALLS[work.kind]
        for work in saga.work
        if work.kind in ("activity", "child") and any(at < provider.work.get(work.name, 0) for at in undone)
    }


def _fails_on_signal(saga: SagaProgram, wait: str | None) -> bool:
    """Return whether the block ends itself as soon as a signal ends this wait.

    If that signal shares a workflow task with an earlier cancellation, the SDK delivers the signal first.
    """
    has_commit, last = saga.ending == "commit", saga.groups[-1]
    pieces = [] if last.continues_as_new or saga.waits_for_neighbour else last.work
    for work, following in pairwise([*pieces, *(saga.after_commit if has_commit else []), None]):
        if work and (work.name, work.kind) == (wait, "wait"):
            return following.kind in ("error", "exception", "rollback") if following else not has_commit
    return False


def check_confirmations(provider: Provider, saga: SagaProgram, *, is_committed: bool) -> Iterator[Violation]:
    """A saga goes on from a step that it must keep only once the provider has confirmed that step's effect."""
    groups = {step.name: n for n, group in enumerate(saga.groups) for step in group.steps}
    effects = [effect for effect in provider.effects if effect.call.step in groups]
    for step, effect in {each.call.step: each for each in effects}.items():  # the last effect of each step
        if is_committed and effect.pending_reads and not effect.removed_at:
            yield Violation(Rule.UNCONFIRMED, f"{step} was committed while it was pending")
        confirmed_at = math.inf if effect.pending_reads else effect.confirmed_at
        for later in effects if step in saga.kept_steps else ():
            if groups[later.call.step] > groups[step] and effect.applied_at < later.applied_at < confirmed_at:
                yield Violation(Rule.UNCONFIRMED, f"{later.call.step} ran while {step} was pending")


class _Oracle:
    def __init__(self, provider: Provider, observations: Mapping[str, Observation]) -> None:
        self._provider, self._scenario, self._observations = provider, provider.scenario, observations
        self._live = {effect.call.step for effect in provider.live_effects}
        self._present = self._live | provider.no_ops.keys()
        # A step without a lookup may commit on a refunded payment, provided that an alert says so.
        self._present |= {step for step in provider.borrowed if not self._scenario.steps[step].has_lookup}
        committed = [saga for saga in self._scenario.sagas if self._is_committed(saga)]
        self._kept = {step for saga in committed for step in saga.kept_steps}
        self._committable = {step for saga in committed for step in saga.committable_steps}

    def check(self) -> Iterator[Violation]:
        yield from self._check_duplicates()
        yield from self._check_foreign_items()
        for step in sorted(self._kept - self._present):
            yield Violation(Rule.LOST_WORK, f"{step} was committed, but has no effect")
        if (self._kept & self._present) - self._live - self._provider.no_ops.keys():
            Exemption.REFUNDED_PAYMENT.excuse(self._scenario.name)
        for effect in self._provider.live_effects:
            if effect.is_partial and effect.call.step in self._committable:
                yield Violation(Rule.LOST_WORK, f"{effect.call.step} was committed with part of its writes")
        for saga in self._scenario.sagas:
            yield from self._check_outcome(saga)
            yield from self._check_undo_order(saga)
            yield from check_confirmations(self._provider, saga, is_committed=self._is_committed(saga))
            yield from self._check_final_commit(saga)
            yield from self._check_reset(saga)
            yield from self._check_notices(saga)
        yield from self._check_compensations()
        leftovers = [found for saga in self._scenario.sagas for found in self._check_leftovers(saga)]
        yield from leftovers or self._check_record()  # a pending undo can still change the record
        yield from self._check_isolation()

    def _is_committed(self, saga: SagaProgram) -> bool:
        """If no caller learned the outcome, accept all of the saga's effects or none."""
        outcome = self._observations[saga.name].outcome
        if self._has_final_commit(saga) and saga.name not in self._provider.operator_undos:
            return True
        if outcome != "unknown":
            return outcome == "committed"
        is_undoing = any(
            self._provider.calls["remove", step] or self._provider.is_alerted(step)
            for step in saga.kept_steps
        )
        return saga.can_commit and saga.kept_steps <= self._present and not is_undoing

    def _has_final_commit(self, saga: SagaProgram) -> bool:
        """Return whether any run was seen to go on after a final commit."""
        has_gone_on = any(work.name in self._provider.work for work in saga.later_work)
        return saga.is_final and (has_gone_on or saga.name in self._provider.reported_commits)

    def _check_final_commit(self, saga: SagaProgram) -> Iterator[Violation]:
        """Only an operator undoes a saga after its final commit."""
        if not self._has_final_commit(saga):
            return
        requested_at = self._provider.operator_undos.get(saga.name, math.inf)
        for effect in self._get_effects(saga):
            if effect.call.step in saga.kept_steps and (effect.removed_at or math.inf) < requested_at:
                yield Violation(Rule.WRONGFUL_UNDO, f"{effect.call.step} was undone after a final commit")
        outcome = self._observations[saga.name].outcome
        if outcome not in ("committed", "unknown") and saga.name not in self._provider.operator_undos:
            yield Violation(Rule.WRONG_OUTCOME, f"{saga.name} made a final commit, but is {outcome}")

    def _check_reset(self, saga: SagaProgram) -> Iterator[Violation]:
        """After a reset, a sealed saga gets its stored results."""
        scenario, outcome = self._scenario, self._observations[saga.name].outcome
        can_fail = not saga.can_commit or any(work.kind in FAILING_WORK for work in saga.later_work)
        if can_fail or scenario.interruption not in (None, "reset"):
            return
        is_sealed = saga.name in self._provider.sealed_before_reset - self._provider.operator_undos.keys()
        if not is_sealed or outcome == "committed":
            return
        if saga.is_repeatable and scenario.first.sagas == [saga]:
            yield Violation(Rule.WRONGFUL_UNDO, f"{saga.name} was sealed, but is {outcome} after a reset")
        else:
            Exemption.RESET_DIVERGES.excuse(scenario.name)

    def _check_compensations(self) -> Iterator[Violation]:
        for step in sorted(self._provider.unwanted_undos):
            yield Violation(Rule.WRONGFUL_UNDO, f"{step} was undone while it was left to an operator")
        for effect in self._provider.effects:
            if effect.refunds > 1:
                yield Violation(Rule.UNDONE_TWICE, f"{effect.call.step} was refunded {effect.refunds} times")

    def _check_notices(self, saga: SagaProgram) -> Iterator[Violation]:
        """A saga gets a notice if it commits on an undone effect, or if others roll it back past a call."""
        provider = self._provider
        notices = list(provider.notices.get(provider.saga_ids.get(saga.name, ""), {}).values())
        kept = [notice for notice in notices if notice.questions[0].key == "kept-commit"]
        yield from self._check_rejected_rollback(saga, len(kept))
        shared = [notice for notice in notices if notice.group_key.startswith("undeclared-call/")]
        yield from self._check_shared_notices(saga, shared)
        about_errors = [notice for notice in notices if _is_about_error_value(saga, notice)]
        notices = [notice for notice in notices if notice not in kept + shared + about_errors]
        text = " ".join(notice.text for notice in notices)
        # If every step is optional, the provider cannot show how a saga with an unknown outcome has ended.
        is_undecided = self._observations[saga.name].outcome == "unknown" and not saga.kept_steps
        if (self._is_committed(saga) and not is_undecided) or saga.name in provider.operator_undos:
            steps = [step for step in saga.steps if step.name in provider.borrowed.keys() & saga.kept_steps]
            required, is_allowed = {f"create with {step.provider}" for step in steps}, bool(steps)
        else:
            required = list_passed_calls(provider, saga) if self._was_undone_by_others(saga) else set[str]()
            is_allowed = self._may_pass_call()
            if any(notice.severity.value != "low" for notice in notices):
                yield Violation(Rule.WRONG_ALERT, f"the notice for {saga.name} is not of the lowest severity")
        for name in sorted(name for name in required if name not in text):
            yield Violation(Rule.UNREPORTED, f"no alert for {saga.name} names {name}")
        # A notice waits only ten seconds for further calls, so a slow undo can need another that names more.
        named = [{name for name in UNDECLARED_CALLS.values() if name in notice.text} for notice in notices]
        additions = sum(set() < earlier < later for earlier, later in itertools.pairwise(named))
        if len(notices) - additions > is_allowed:
            yield Violation(Rule.WRONG_ALERT, f"{saga.name} got {len(notices)} notices")
        elif len(notices) > is_allowed:
            Exemption.SECOND_NOTICE.excuse(self._scenario.name)
        if READ_ONLY_CALL in text:
            yield Violation(Rule.WRONG_ALERT, f"the notice for {saga.name} names a read-only call")

    def _check_shared_notices(self, saga: SagaProgram, notices: list[Alert]) -> Iterator[Violation]:
        """Any scenario may be the first whose own rollback passes an undeclared call, so none of these is required."""
        has_call = any(work.kind in UNDECLARED_CALLS for work in self._scenario.work.values())
        for notice in notices:
            if not has_call or notice.severity.value != "low" or READ_ONLY_CALL in notice.text:
                yield Violation(Rule.WRONG_ALERT, f"{saga.name} got the notice {notice.group_key}")

    def _check_rejected_rollback(self, saga: SagaProgram, alerts: int) -> Iterator[Violation]:
        """Only a block's own rollback after its final commit alerts. Others can end the block before it gets there."""
        scenario = self._scenario
        is_allowed = saga.is_final and any(work.kind == "rollback" for work in saga.after_commit)
        is_undisturbed = scenario.first.sagas == [saga] and not scenario.interruption
        if alerts > is_allowed:
            yield Violation(Rule.WRONG_ALERT, f"{saga.name} got {alerts} alerts about a rejected rollback")
        if is_allowed and is_undisturbed and self._has_final_commit(saga) and saga.kept_steps and not alerts:
            yield Violation(Rule.UNREPORTED, f"no alert says that the rollback of {saga.name} was rejected")

    def _was_undone_by_others(self, saga: SagaProgram) -> bool:
        """Return True only if the block's own failure cannot have come first."""
        scenario = self._scenario
        if (
            scenario.interruption not in _OUTSIDE_CAUSES
            or scenario.late_reset
            or saga not in scenario.first.sagas
        ):
            return False
        was_waiting = any(work.name == self._provider.interrupted_work for work in saga.work)
        if scenario.interruption == "cancel" and _fails_on_signal(saga, self._provider.interrupted_work):
            return False
        can_fail_later = any(work.kind in FAILING_WORK for work in saga.later_work)
        return was_waiting or not (can_fail_later or self._can_fail(saga))

    def _may_pass_call(self) -> bool:
        """A call can be scheduled and never arrive, and the open sagas of a workflow list each other's calls."""
        scenario = self._scenario
        fails_outside = any(work.kind in FAILING_WORK for saga in scenario.sagas for work in saga.after_block)
        has_cause = (
            scenario.interruption in (*_OUTSIDE_CAUSES, "reset") or scenario.late_reset or fails_outside
        )
        return bool(has_cause) and any(work.kind in UNDECLARED_CALLS for work in scenario.work.values())

    def _get_effects(self, saga: SagaProgram) -> list[Effect]:
        return [effect for effect in self._provider.effects if effect.call.step.startswith(f"{saga.name}-")]

    def _check_duplicates(self) -> Iterator[Violation]:
        counts = Counter(effect.call.step for effect in self._provider.effects)
        for step in (step for step, count in counts.items() if count > 1):
            yield Violation(Rule.DUPLICATE, f"{step} took effect {counts[step]} times")
        for step, keys in self._provider.undo_keys.items():
            if len(keys) > counts[step]:
                yield Violation(Rule.DUPLICATE, f"{step} got {len(keys)} opposite entries")

    def _check_undo_order(self, saga: SagaProgram) -> Iterator[Violation]:
        """A step is undone before those of earlier groups, unless it is escalated or a reset has stranded it."""
        scenario = self._scenario
        if self._provider.alerts or self._provider.had_stuck_step or self._provider.repaired:
            return
        programs = filter(None, (scenario.first, scenario.second))
        if saga.parallel_undo and any(each.shape == "plan" and saga in each.sagas for each in programs):
            return  # the steps of the plan do not refer to each other, so they ran concurrently
        was_reset = scenario.interruption == "reset" or scenario.late_reset
        groups = {step.name: n for n, group in enumerate(saga.groups) for step in group.steps}
        undone = [each for each in self._get_effects(saga) if each.removed_at and each.call.step in groups]
        for first, later in itertools.permutations(undone, 2):
            is_dependent = groups[first.call.step] < groups[later.call.step]
            if not (is_dependent and later.applied_at < (first.removed_at or 0) < (later.removed_at or 0)):
                continue
            if was_reset:
                Exemption.UNDO_ORDER.excuse(scenario.name)
            else:
                yield Violation(Rule.WRONG_ORDER, f"{first.call.step} was undone before {later.call.step}")

    def _check_foreign_items(self) -> Iterator[Violation]:
        for name, step in self._scenario.steps.items():
            expected = "conflicting" if name in self._provider.stolen else step.existing
            if (found := self._provider.foreign.get(name)) != expected:
                yield Violation(
                    Rule.LOST_WORK, f"another party's item {name} is {found} instead of {expected}"
                )

    def _check_outcome(self, saga: SagaProgram) -> Iterator[Violation]:
        """Reject an engine that is safe only because it commits nothing."""
        outcome = self._observations[saga.name].outcome
        if outcome == "committed" and not saga.can_commit:
            yield Violation(Rule.WRONG_OUTCOME, f"{saga.name} succeeded without a commit")
        if outcome in ("committed", "unknown") or not self._must_commit(saga):
            return
        if outcome == "undone" and self._may_have_lost_its_turn(saga):
            Exemption.FAILED_WAITER.excuse(self._scenario.name)
        else:
            yield Violation(Rule.WRONG_OUTCOME, f"{saga.name} had only transient faults, but is {outcome}")

    def _may_have_lost_its_turn(self, saga: SagaProgram) -> bool:
        """Return whether a failover met the saga's first step that never ran, and that step needs a contested lock."""
        provider = self._provider
        before_outcome = provider.log[: self._observations[saga.name].at]
        if not any(entry.endswith("database failover") for entry in before_outcome):
            return False
        started = provider.first_reads.keys() | {effect.call.step for effect in provider.effects}
        unstarted = (group for group in saga.groups if any(step.name not in started for step in group.steps))
        group = next(unstarted, None)
        is_waiter = group and any(
            step.kind == "set_locked" and step.name not in started for step in group.steps
        )
        others = [step for step in self._scenario.steps.values() if step not in saga.steps]
        return bool(is_waiter) and any(step.kind == "set_locked" and step.name in started for step in others)

    def _must_commit(self, saga: SagaProgram) -> bool:
        scenario = self._scenario
        is_interrupted = scenario.interruption or scenario.late_reset or scenario.has_operator_undo
        is_disturbed = is_interrupted and (saga in scenario.first.sagas or scenario.is_retried)
        fails_workflow = not saga.is_final and any(work.kind in FAILING_WORK for work in saga.after_block)
        return not (is_disturbed or fails_workflow or self._can_fail(saga))

    def _can_fail(self, saga: SagaProgram) -> bool:
        """Return whether the block can fail without an interruption."""
        scenario = self._scenario
        is_contended = scenario.neighbour not in (None, "restart") and not scenario.locking
        can_block = any({*step.undo_faults} & {*PERMANENT_FAULTS} for step in scenario.steps.values())
        if self._provider.alerts or self._provider.had_stuck_step:  # an outage can leave a step in doubt
            can_block |= not all(step.has_lookup for step in scenario.steps.values())
        is_refused = any(step.has_lookup and step.name in self._provider.borrowed for step in saga.steps)
        # A remote call has a total deadline, which an outage or a busy machine can exceed.
        can_fail = any(
            "error" in step.faults
            or step.changes_account
            or step.can_stay_pending
            or step.kind in ("remote", *get_args(SpecialKind))
            for step in saga.steps
        )
        return not saga.can_commit or is_contended or can_block or can_fail or is_refused

    def _check_leftovers(self, saga: SagaProgram) -> Iterator[Violation]:
        observed = self._observations[saga.name]
        for effect in self._get_effects(saga):
            step = effect.call.step
            if step in self._committable:
                continue
            if observed.outcome in ("committed", "undone"):
                if effect.removed_at is None or effect.removed_at > observed.at:
                    yield Violation(Rule.FALSE_CLEAN, f"{step} remained after the outcome {observed.outcome}")
            elif self._scenario.decisions:
                if effect.removed_at is None and step not in self._provider.waived:
                    yield Violation(Rule.STALL, f"{step} remains, although no operator waived it")
            elif effect.removed_at is None and not self._needs_operator(effect):
                yield Violation(Rule.STALL, f"{step} can be undone, but remains")
            elif effect.removed_at is None and not self._provider.is_alerted(step):
                yield Violation(Rule.STALL, f"{step} remains without an alert")

    def _needs_operator(self, effect: Effect) -> bool:
        steps = self._scenario.steps
        if steps[effect.call.step].kind in ("set", "set_locked"):
            return OUTSIDE_WRITER in self._live or any(steps[step].value for step in self._kept)
        return "error" in steps[effect.call.step].undo_faults or not steps[effect.call.step].has_lookup

    def _check_record(self) -> Iterator[Violation]:
        """The record has the value of the last write that was not undone. A committed no-op counts as a write."""
        provider, steps = self._provider, self._scenario.steps
        live = [effect for effect in provider.live_effects if effect.call.value]
        writes = [(each.applied_at, each.call.value) for each in live]
        writes += [
            (at, steps[step].value) for step, at in provider.no_ops.items() if step in self._kept - self._live
        ]
        _, expected = max(writes, default=(0, "initial"))
        if provider.record == expected:
            return
        overwritten = {each.applied_at for each in live if self._was_overwritten(each)}
        last = max((write for write in writes if write[0] not in overwritten), default=(0, "initial"))
        if provider.record in (value for at, value in (last, *writes) if at >= last[0]):
            Exemption.OVERWRITTEN.excuse(self._scenario.name)
        else:
            yield Violation(Rule.LOST_WORK, f"the record is {provider.record} instead of {expected}")

    def _was_overwritten(self, write: Effect) -> bool:
        """Return whether the write awaits its undo, and the undo of another saga's overlapping call has replaced it.

        The ledger orders such calls by their first before-images. The provider cannot see in which order those arrive.
        """
        provider, step = self._provider, write.call.step
        if step in self._committable or step in provider.waived or not provider.is_alerted(step):
            return False
        read_at = provider.first_reads.get(step, math.inf)
        values = {each.call.value for each in provider.live_effects if each.applied_at >= write.applied_at}
        return any(
            read_at < other.applied_at < write.applied_at < (other.removed_at or 0)
            and other.undo_replaced in values
            for other in provider.effects
            if other.call.value and other.call.step.rpartition("-")[0] != step.rpartition("-")[0]
        )

    def _check_isolation(self) -> Iterator[Violation]:
        """Neither a restart nor a lock's next holder acts between an effect and its compensation."""
        scenario = self._scenario
        if scenario.neighbour == "restart" and scenario.second:
            earlier, later = (self._get_effects(each.sagas[0]) for each in (scenario.first, scenario.second))
        elif scenario.locking and not scenario.has_operator_undo:
            earlier = later = [effect for effect in self._provider.effects if effect.call.value]
        else:
            return
        for effect in earlier:
            for other in later:
                if effect.applied_at < other.applied_at < (effect.removed_at or 0):
                    yield Violation(
                        Rule.NOT_ISOLATED, f"{other.call.step} ran before the undo of {effect.call.step}"
                    )


def _is_about_error_value(saga: SagaProgram, notice: Alert) -> bool:
    """Without `failed_if`, a call that has returned an error looks like one whose effect has gone before its undo."""
    if not any(step.provider == "error values" and "error" in step.faults for step in saga.steps):
        return False
    key = r"missing-effect/(.+/)?create with error values#\d+"
    return notice.severity.value == "low" and all(re.fullmatch(key, each.key) for each in notice.questions)


def is_original_error(scenario: Scenario, error: BaseException) -> bool:
    """Return whether the scenario explains an error that a saga of `undoable` calls passes on unchanged."""
    program = scenario.first
    steps = [step for step in scenario.steps.values() if step.kind == "undoable"]
    if isinstance(error, ActivityError):
        return any("error" in step.faults or step.can_stay_pending for step in steps)
    if not isinstance(error, ApplicationError):
        return False
    if error.type is None:
        return error.message == "planned" and any(
            saga.ending == "failure" and any(step.kind == "undoable" for step in saga.steps)
            for saga in program.sagas
        )
    for step in steps:
        is_local = step.is_local and program.layout != "split"  # the SDK does not wrap a local call's error
        is_rejected, returns_errors = "error" in step.faults, step.provider == "error values"
        possible = {
            "ErrorValue": is_rejected and returns_errors,
            "Refused": is_local and is_rejected and not returns_errors,
            "TimeoutError": is_local and step.has_few_attempts,
            "Unproven": is_local and step.provider == "pending, no keys",
        }
        if possible.get(error.type):
            return True
    return False
