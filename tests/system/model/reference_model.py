"""Compares a saga's rows in the ledger with the provider's state and with the outcome that its caller learned."""

from collections.abc import Iterator, Sequence

from rescind import RecordState, SagaState
from rescind.ledger import EffectView, SagaView
from tests.system.model.provider import Provider
from tests.system.model.scenarios import Outcome, SagaProgram, find_step_names

UNRESOLVED = (RecordState.STUCK, RecordState.IN_DOUBT)
FINAL_STATES = (SagaState.CLOSED, SagaState.COMMITTED, None)
"""None means that the saga never recorded a step."""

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


def compare_rows(
    provider: Provider, saga: SagaProgram, rows: Sequence[EffectView], state: SagaState | None
) -> Iterator[str]:
    """Yield a message for each row that contradicts the provider or the saga's state."""
    by_step = {step: row.state for row in rows for step in find_step_names(row.request)}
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
        if recorded is RecordState.APPLIED and not (is_live or step in provider.foreign | provider.no_ops):
            yield f"{step} is committed, but has no effect"
        if recorded not in (RecordState.APPLIED, RecordState.ABSENT, RecordState.UNDONE):
            yield f"{step} is {recorded.value} in a committed saga"
