"""Compares a saga's rows in the ledger with the provider's state and with the outcome that its caller learned."""

from collections.abc import Iterator, Sequence
from typing import Any

from rescind import RecordState, SagaState
from rescind._core.ledger._report import build_report_from_ledger
from rescind._core.ledger._views import EffectView, JournalLine, SagaView
from tests.support.exemptions import Exemption
from tests.system.model.oracle import Rule, Violation, list_passed_calls
from tests.system.model.provider import Provider
from tests.system.model.scenarios import (
    KEYLESS_UNDO_PROVIDERS,
    PARTIAL_PROVIDERS,
    Outcome,
    SagaProgram,
    Step,
    find_step_names,
)
from tests.system.model.steps import TOOLS

UNRESOLVED = (RecordState.STUCK, RecordState.IN_DOUBT)
FINAL_STATES = (SagaState.CLOSED, SagaState.COMMITTED, None)
"""None means that the saga never recorded a step."""

_UNSAFE_TO_REPEAT = (None, "lagging reads", "retrying client", "keyless undo", "pending, no keys")
"""The providers whose declaration does not say that a compensation is deduplicated."""

_STATES_BY_OUTCOME: dict[Outcome, tuple[SagaState | None, ...]] = {
    "committed": (SagaState.COMMITTED,),
    "undone": (SagaState.CLOSED, None),
    "incomplete": (SagaState.CLOSED,),
    "abandoned": (SagaState.CLOSED, None),
    "unknown": FINAL_STATES,
}


def has_unresolved_step(view: SagaView | None) -> bool:
    """Return whether the saga waits for an operator or a scheduled retry."""
    return view is not None and any(row.state in UNRESOLVED for row in view.effects)


def compare_outcome(outcome: Outcome, state: SagaState | None) -> Iterator[str]:
    """Yield a message if a saga in this state cannot have had this outcome."""
    is_pending = state not in FINAL_STATES and outcome not in ("committed", "undone")
    if state not in _STATES_BY_OUTCOME[outcome] and not is_pending:
        yield f"the outcome is {outcome}, but the ledger has {state.value if state else 'nothing'}"


def check_adoptions(provider: Provider, rows: Sequence[EffectView]) -> Iterator[Violation]:
    """A step that is kept after several lost responses has one alert, unless its lookup has shown it to be complete.

    The provider cannot see that a worker has lost a response, so any step with several attempts may have that alert.
    But without idempotency only one of them can have acted, unless an outage or an interruption hides the others.
    """
    scenario = provider.scenario
    is_disturbed = provider.had_outage or bool(scenario.interruption or scenario.late_reset)
    for row in rows:
        alerts, is_required, is_allowed = len(provider.adopted.get(row.key, ())), False, False
        for name in find_step_names(row.request)[:1]:
            step, responses = scenario.steps[name], provider.responses.get(name, [])
            if step.kind in TOOLS or not step.has_lookup or step.provider in PARTIAL_PROVIDERS:
                continue
            is_idempotent = step.provider not in _UNSAFE_TO_REPEAT
            has_hidden_retries = step.kind == "remote" or step.provider == "retrying client"
            is_allowed = has_hidden_retries or (row.attempt > 1 and (is_idempotent or is_disturbed))
            is_adopted = row.state is RecordState.APPLIED and name not in provider.confirmed
            has_only_losses = len(responses) > 1 and set(responses) == {"lost"}
            is_required = is_idempotent and is_adopted and has_only_losses and not is_disturbed
        if is_required and not alerts:
            yield Violation(
                Rule.UNREPORTED, f"{row.key} was kept after several lost responses without an alert"
            )
        elif alerts > is_allowed:
            yield Violation(Rule.WRONG_ALERT, f"{alerts} alerts say that only its lookup completed {row.key}")


def check_unguarded_repeats(provider: Provider, rows: Sequence[EffectView]) -> Iterator[Violation]:
    """Only the repeated compensation of a confirmed step alerts, and not if its declaration makes that harmless."""
    for name, step in provider.scenario.steps.items():
        own = [row for row in rows if name in find_step_names(row.request)]
        alerts = sum(len(provider.unguarded.get(row.key, ())) for row in own)
        is_unsafe = step.kind in ("no_lookup", "threaded") or (
            step.kind == "undoable" and step.provider in (*_UNSAFE_TO_REPEAT, *KEYLESS_UNDO_PROVIDERS)
        )
        is_allowed = is_unsafe and name in provider.confirmed and any(row.undo_try > 1 for row in own)
        if alerts > is_allowed:
            yield Violation(Rule.WRONG_ALERT, f"{alerts} alerts say that {name} may have been undone twice")


def check_unrepeated_undos(
    provider: Provider, rows: Sequence[EffectView], journal: Sequence[JournalLine] = ()
) -> Iterator[Violation]:
    """A step that is undone although its compensation never returned has one alert, and no other step has any.

    An automatic retry can drop the compensation just before an operator's decision arrives, which then answers that
    alert. The operator can still reopen the step afterwards.
    """
    bodies = [line.body for line in journal if isinstance(line.body, dict)]
    once_undone = {body["key"] for body in bodies if body.get("effect", {}).get("state") == "undone"}
    stuck = [body["key"] for body in bodies if body.get("effect", {}).get("state") == "stuck"]
    for row in rows:
        alerts, is_required, is_allowed = len(provider.unrepeated.get(row.key, ())), False, False
        is_answered = bool(alerts) and row.state is RecordState.RESOLVED and row.key in once_undone
        if alerts == 1 and not row.is_unrepeated and _was_reopened_after_answer(row, bodies):
            Exemption.ANSWERED_ALERT.excuse(provider.scenario.name)
            continue
        for name in find_step_names(row.request)[:1]:
            step, has_ended = provider.scenario.steps[name], row.state is RecordState.UNDONE or is_answered
            is_required = has_ended and _must_be_listed(provider, step)
            is_allowed = _may_be_listed(
                provider, step, row.undo_try, has_ended=has_ended, was_stuck_again=stuck.count(row.key) > 1
            )
        if is_required and not alerts:
            yield Violation(Rule.UNREPORTED, f"the compensation of {row.key} was dropped without an alert")
        elif alerts > is_allowed:
            yield Violation(
                Rule.WRONG_ALERT, f"{alerts} alerts say that the undo of {row.key} was not repeated"
            )
        elif (0 if is_answered else alerts) != row.is_unrepeated:
            yield Violation(
                Rule.LEDGER_DISAGREES, f"{row.key} has {alerts} alerts, and is listed: {row.is_unrepeated}"
            )
        elif is_answered:
            Exemption.ANSWERED_ALERT.excuse(provider.scenario.name)


def _was_reopened_after_answer(row: EffectView, bodies: Sequence[dict[str, Any]]) -> bool:
    states = (body.get("effect", {}).get("state") for body in bodies if body.get("key") == row.key)
    return "undone stuck resolved stuck" in " ".join(filter(None, states))


def _was_removed(provider: Provider, step: Step) -> bool:
    return any(each.call.step == step.name and each.removed_at for each in provider.effects)


def _must_be_listed(provider: Provider, step: Step) -> bool:
    """A `Tool` stays quiet after its `Refused`, or if a stale lookup saw the effect after the last attempt."""
    is_dropped = provider.calls["remove", step.name] and step.name not in provider.answered_undos
    is_explained = step.name in provider.repaired or (
        step.kind in TOOLS and {"error", "rejected", "stale"} & {*step.undo_faults, *step.lookup_faults}
    )
    return bool(step.has_lookup and is_dropped and _was_removed(provider, step) and not is_explained)


def _may_be_listed(
    provider: Provider, step: Step, attempts: int, *, has_ended: bool, was_stuck_again: bool
) -> bool:
    """The provider cannot see that a worker has lost a response, so an answered call can count as unanswered.

    That needs a further attempt which was not allowed to repeat the call. A `Tool` repeats it while it has attempts.
    The automatic retry of a stuck step has only one, even if a conflict left the others unused. An exception
    group with a `Conflict` also ends the attempts, and unlike `Refused` does not account for an earlier call's work.
    A step that found its value already set is compensated if an outage has hidden what an earlier attempt did.
    """
    if not step.has_lookup:
        return False
    was_removed = _was_removed(provider, step)
    if not provider.calls["remove", step.name]:  # an operator has removed an effect that no undo could see
        return has_ended and was_removed and step.changes_account and step.name in provider.repaired
    is_dropped = has_ended and step.name not in provider.answered_undos
    if step.kind not in TOOLS:
        return is_dropped or (attempts > 1 and step.provider in _UNSAFE_TO_REPEAT)
    if effect := provider.get_live_effect(step.name):
        return is_dropped and effect.is_manual
    limit = TOOLS[step.kind].undo_retries.policy().maximum_attempts
    may_be_lost = has_ended and provider.had_outage and attempts > limit
    was_cut_short = attempts > 1 and provider.last_undo_faults.get(step.name) == "exception group"
    has_no_attempt_left = attempts >= limit or was_stuck_again or was_cut_short
    is_gone = was_removed or (provider.had_outage and step.name in provider.no_ops)
    return is_gone and (may_be_lost or (is_dropped and has_no_attempt_left))


def find_unlisted_calls(provider: Provider, saga: SagaProgram, view: SagaView) -> Iterator[str]:
    """Yield a message for each call that a rollback passed and its report omits."""
    if view.state is SagaState.CLOSED and saga.name not in provider.operator_undos:
        listed = " ".join(build_report_from_ledger(view).beside)
        for name in sorted(name for name in list_passed_calls(provider, saga) if name not in listed):
            yield f"the report does not list the call {name}"


def compare_rows(
    provider: Provider, saga: SagaProgram, rows: Sequence[EffectView], state: SagaState | None
) -> Iterator[str]:
    """Yield a message for each row that contradicts the provider or the saga's state."""
    by_step = {step: row.state for row in rows for step in find_step_names(row.request)}
    by_step |= {step.name: by_step[step.repeats] for step in saga.steps if step.repeats in by_step}
    outstanding = {RecordState.APPLIED, RecordState.RESOLVED}
    if state not in FINAL_STATES:
        outstanding |= {RecordState.INTENDED, RecordState.UNDOING, *UNRESOLVED}
    for step in (step.name for step in saga.steps):
        recorded, is_live = by_step.get(step), provider.get_live_effect(step) is not None
        if is_live and recorded not in outstanding:
            yield f"{step} remains, but the ledger has {recorded.value if recorded else 'nothing'}"
        if state is SagaState.CLOSED and recorded is RecordState.APPLIED:
            yield f"{step} is applied in a closed saga"
        if state is not SagaState.COMMITTED or recorded is None:
            continue
        if recorded is RecordState.APPLIED and not (
            is_live or step in provider.foreign | provider.no_ops | provider.borrowed
        ):
            yield f"{step} is committed, but has no effect"
        if recorded not in (RecordState.APPLIED, RecordState.ABSENT, RecordState.UNDONE):
            yield f"{step} is {recorded.value} in a committed saga"
