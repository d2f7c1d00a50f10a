"""Combines a step's guidance with the commands for its saga, for alerts and for every view of the step."""

from typing import NamedTuple

from rescind._core.ledger._operator_calls import OpenEffect, OpenSaga
from rescind._core.ledger._report import strip_namespace
from rescind._core.protocol._cases import Case, CaseFacts, classify_step
from rescind._core.protocol._pivot_advice import Option, format_options, list_step_options, offer_hold


class StepAdvice(NamedTuple):
    """What the commands and the console say about an unresolved step. See `OpenEffect.has_options`."""

    cause: str
    action: str
    options: list[Option]

    @property
    def text(self) -> str:
        """The action with its options."""
        return format_options(self.action, self.options)


def advise_on_step(saga: OpenSaga, effect: OpenEffect, program: str = "rescind") -> StepAdvice:
    """Describe a step from the ledger with all of its choices. `program` is how users invoke the commands."""
    guidance = effect.guidance
    if effect.is_being_retried:
        return StepAdvice(guidance.label, guidance.advice, [])
    saga_id = strip_namespace(saga.id)
    name = effect.key.removeprefix(f"{saga_id}/")
    action = format_options(guidance.advice, list_forward_hold(saga_id, name, effect, program))
    return StepAdvice(guidance.label, action, list_step_options(saga_id, saga, name, effect, program))


def list_forward_hold(saga_id: str, name: str, step: CaseFacts, program: str = "rescind") -> list[Option]:
    """Return the hold that precedes manual work past a pivot. It is no decision, so it is not among the options."""
    if step.hold or classify_step(step) not in (Case.FAILED, Case.INCOMPLETE):
        return []
    text = "To do it manually, first run this, and continue only if it succeeds"
    return [offer_hold(text, saga_id, name, program)]
