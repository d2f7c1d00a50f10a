"""What every view says about a step that needs an operator: one row of `GUIDANCE` for each `Case`.

`get_guidance` adapts that row to four circumstances, which can accompany several cases and never change the label:

1. An operator holds the step, or did so past a pivot until the hold expired. Nobody else should act then.
2. A repair has handed the step over, so it may already be undone.
3. An operator has withdrawn a decision, so no bulk command should make the next one.
4. The step's result is from an operator, who can still correct it.

A failed step, and any other past a pivot, has no `decisions` and `offers` here, because they depend on its saga. See
`_pivot_advice.py`.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Literal, NamedTuple

from rescind._core.protocol._cases import Case, CaseFacts, classify_step, may_be_undone_already
from rescind._core.protocol._operator_input import Action, Hold
from rescind._core.protocol._pivot_advice import FAILED_STEP_ADVICE, PAST_PIVOT
from rescind._core.protocol._states import RecordState
from rescind._core.protocol._undo_rules import REPEAT_WARNING


class Offer(NamedTuple):
    """A decision that an alert offers. A warning belongs in its `text`, so that no alert has the command without it."""

    action: Action
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Guidance:
    """The label, advice and actions for a step.

    Attributes:
        label: The case in a few words. Alert channels get it as `OpenLine.how` and in `group_key`, and may compare it.
        advice: What to do, for the commands, the console and the Web UI.
        decisions: The decisions that the commands and the console suggest. `hold` comes first, because a manual undo
            without it can race with a retry and refund twice.
        alert_lead: The first sentence of an alert's advice, which is shorter. None means that it is `advice`.
        offers: The usual decisions, which follow that sentence.
        bulk_verb: The command that handles the step together with all others of its tool. There is none for a step
            that it would skip, or whose work somebody may have done.
    """

    label: str
    advice: str
    decisions: tuple[Action, ...] = ()
    alert_lead: str | None = None
    offers: tuple[Offer, ...] = ()
    bulk_verb: Literal["retry", "resume"] | None = None


_OFFER_CORRECTION = Offer(Action.CONFIRM, "If the confirmed result is wrong")
"""`get_guidance` keeps this only for a step whose result is from an operator."""

_OFFER_HOLD = Offer(Action.HOLD, "Before you undo it manually, hold it, or a retry may undo it twice")
_OFFERS_TO_RETRY = (
    _OFFER_HOLD,
    _OFFER_CORRECTION,
    Offer(Action.RETRY, "Or repeat the undo once the cause is fixed"),
)
_OFFERS_IN_DOUBT = (
    Offer(Action.CONFIRM, "If it took effect, record that to have it undone"),
    Offer(Action.ABSENT, "If it had no effect"),
)
_CLOSING = (Action.RESOLVE, Action.WAIVE)
_RETRY_OR_CLOSING = (Action.HOLD, Action.RETRY, *_CLOSING)

_IS_PAST_PIVOT = f"the saga is {PAST_PIVOT}, and"
_CHECK_OUTCOME = "check with the provider whether the step took effect"
_CHECK_COMPENSATION = "check with the provider that the compensation did all of its work"
_MAY_HAVE_WORKED = "a call of the compensation got no answer, and may have worked. Check the provider first."
_MAY_BE_UNDONE = "the ledger has lost writes, and this step may already be undone. Check the provider first."

_FAILED = Guidance(
    label="failed",
    advice=f"{_IS_PAST_PIVOT} waits for you: choose how to get this step's work done. {FAILED_STEP_ADVICE}.",
    alert_lead="this step's work is missing.",
    bulk_verb="resume",
)
_DISPUTED = Guidance(
    label="disputed",
    advice=(
        "the step was resolved, but its effect was still there: run retry, or undo the step manually and run resolve "
        "again, or run waive"
    ),
    decisions=_RETRY_OR_CLOSING,
    alert_lead="an operator resolved the step, but its lookup still found the effect.",
    offers=_OFFERS_TO_RETRY,
)

GUIDANCE: Mapping[Case, Guidance] = {
    Case.FAILED: _FAILED,
    Case.INCOMPLETE: replace(_FAILED, label="incomplete"),
    Case.PENDING: Guidance(
        label="incomplete",
        advice=(
            f"{_IS_PAST_PIVOT} this step's lookup is repeated until it finds the work complete or returns None. If "
            "neither will happen, complete or cancel the work at the provider. The lookup must return None for a final "
            "decline, and after the pivot, `approval_within` must outlast a slow payment."
        ),
    ),
    Case.FORWARD_IN_DOUBT: Guidance(
        label="in doubt",
        advice=f"{_IS_PAST_PIVOT} waits for you: check with the provider whether this step took effect.",
        alert_lead=f"{_CHECK_OUTCOME}.",
        bulk_verb="retry",
    ),
    Case.WAITS_BEFORE_UNDO: Guidance(
        label="failed",
        advice=(
            "the step had no effect, and the saga waits for you before it rolls back. Do not do the step's work "
            "manually, because a rollback would leave that in place."
        ),
        bulk_verb="resume",
    ),
    Case.UNREPEATED: Guidance(
        label="undo not repeated",
        advice=(
            f"{_CHECK_COMPENSATION}, finish any remaining work manually and run resolve, or run waive. Or run retry to "
            f"call the compensation again. {REPEAT_WARNING}"
        ),
        decisions=(Action.RETRY, *_CLOSING),
        alert_lead=f"{_CHECK_COMPENSATION}.",
        offers=(
            Offer(Action.RESOLVE, "Finish any remaining work manually, and record that"),
            Offer(Action.RETRY, f"Or call the compensation again. {REPEAT_WARNING}"),
        ),
    ),
    Case.HELD_BACK: Guidance(
        label="held back",
        advice=(
            "decide about the saga's pivot first. This step is undone once the pivot is undone or absent. If you waive "
            "the pivot instead, run retry to undo this step anyway, or run waive"
        ),
        decisions=_RETRY_OR_CLOSING,
    ),
    Case.UNANSWERED: Guidance(
        label="undo refused",
        advice=(
            f"{_MAY_HAVE_WORKED} Run resolve if the step is undone. Only if it is not, run retry to undo it, or waive "
            "to keep it"
        ),
        decisions=_RETRY_OR_CLOSING,
        alert_lead=_MAY_HAVE_WORKED,
        offers=(
            _OFFER_HOLD,
            Offer(Action.RESOLVE, "If the step is undone, record that"),
            _OFFER_CORRECTION,
            Offer(Action.RETRY, "Only if it is not, repeat the undo"),
        ),
    ),
    Case.IN_DOUBT: Guidance(
        label="in doubt",
        advice=f"{_CHECK_OUTCOME}, then run confirm (with its result, to undo it) or absent",
        decisions=(Action.CONFIRM, Action.ABSENT),
        alert_lead=f"{_CHECK_OUTCOME}.",
        offers=_OFFERS_IN_DOUBT,
        bulk_verb="retry",
    ),
    Case.CONFLICT: Guidance(
        label="conflict",
        advice=(
            "review the conflict and decide whether the undo is safe, then run retry, or undo the step manually and "
            "run resolve, or run waive"
        ),
        decisions=_RETRY_OR_CLOSING,
        alert_lead="review the conflict, and decide whether the undo is safe.",
        offers=_OFFERS_TO_RETRY,
        bulk_verb="retry",
    ),
    Case.REFUSED: Guidance(
        label="undo refused",
        advice=(
            "the error is not retryable: check the provider, then run retry, or undo the step manually and run "
            "resolve, or run waive"
        ),
        decisions=_RETRY_OR_CLOSING,
        alert_lead="the error is not retryable, so check the provider.",
        offers=_OFFERS_TO_RETRY,
        bulk_verb="retry",
    ),
    Case.UNDO_FAILED: Guidance(
        label="undo failed",
        advice=(
            "the undo is retried automatically; run retry once the provider recovers, or run hold, undo the step "
            "manually and run resolve, or run waive"
        ),
        decisions=_RETRY_OR_CLOSING,
        alert_lead="the undo waits for you.",
        offers=_OFFERS_TO_RETRY,
        bulk_verb="retry",
    ),
    Case.NO_UNDO: Guidance(
        label="no undo",
        advice="the step cannot be undone: correct it manually and run resolve, or run waive",
        decisions=_CLOSING,
        alert_lead="the step cannot be undone.",
        offers=(
            Offer(Action.RESOLVE, "Correct it manually, and record that"),
            Offer(Action.WAIVE, "Or let its effect stay"),
        ),
    ),
    Case.DISPUTED: _DISPUTED,
    Case.DISPUTED_IN_DOUBT: replace(_DISPUTED, alert_lead=f"{_CHECK_OUTCOME}.", offers=_OFFERS_IN_DOUBT),
    Case.REOPENED: Guidance(
        label="reopened",
        advice="run retry, or undo the step manually and run resolve, or run waive",
        decisions=_RETRY_OR_CLOSING,
        alert_lead="nothing undoes the step until you decide again.",
        offers=_OFFERS_TO_RETRY,
    ),
}

RETRY_IN_PROGRESS = Guidance(
    label="being retried",
    advice="wait for the result. The step stays listed until it is undone. Before you undo it manually, run hold",
    decisions=(Action.HOLD,),  # no other decision is accepted until the attempt has ended
)
"""This replaces a step's guidance while its undo is due or running again. No alert is sent about that."""


def get_guidance(step: CaseFacts, case: Case | None = None) -> Guidance:
    """Return the guidance for a step. A caller that knows the step's tool can correct its `case`."""
    case = case or classify_step(step)
    guidance = GUIDANCE[case]
    if step.hold:
        return _leave_to_holder(guidance.label, step.hold, goes_forward=step.goes_forward)
    if step.is_reopened or step.is_handed_over:
        guidance = replace(guidance, bulk_verb=None)
    if step.goes_forward:
        return _ask_former_holder(guidance) if step.has_expired_hold else guidance
    guidance = _allow_correction(guidance, step) if step.is_confirmed else _omit_correction(guidance)
    if step.is_handed_over and case not in (Case.UNREPEATED, Case.HELD_BACK):
        return _warn_of_lost_writes(guidance, step.state)
    return guidance


def _leave_to_holder(label: str, hold: Hold, *, goes_forward: bool) -> Guidance:
    if goes_forward:
        advice = (
            f"{_IS_PAST_PIVOT} this step is {hold.text}. Leave it to the holder, who runs confirm once the work is "
            "done, or ends the hold (hold --for 0)."
        )
        return Guidance(label=label, advice=advice)
    advice = f"{hold.text}; leave the step to the holder, who runs resolve or waive, or ends the hold"
    return Guidance(label=label, advice=advice, decisions=_CLOSING)


def _ask_former_holder(guidance: Guidance) -> Guidance:
    """The work may be done, so a resume would repeat it. A retry only repeats the lookup."""
    advice = (
        f"{_IS_PAST_PIVOT} the hold on this step has expired. Nothing was restarted. Ask its holder, whom the journal "
        "names, whether the work was done."
    )
    bulk_verb = None if guidance.bulk_verb == "resume" else guidance.bulk_verb
    return replace(guidance, advice=advice, alert_lead=None, bulk_verb=bulk_verb)


def _allow_correction(guidance: Guidance, step: CaseFacts) -> Guidance:
    """A confirmed result can be corrected as long as an undo that would use it is still to come."""
    if Action.HOLD not in guidance.decisions:
        return guidance
    others = [decision for decision in guidance.decisions if decision is not Action.HOLD]
    guidance = replace(guidance, decisions=(Action.HOLD, Action.CONFIRM, *others))
    if step.waits_for_pivot or may_be_undone_already(step):  # their advice must begin with its warning
        return guidance
    return replace(
        guidance, advice=f"if the confirmed result is wrong, run confirm again; otherwise {guidance.advice}"
    )


def _omit_correction(guidance: Guidance) -> Guidance:
    return replace(guidance, offers=tuple(offer for offer in guidance.offers if offer != _OFFER_CORRECTION))


def _warn_of_lost_writes(guidance: Guidance, state: RecordState) -> Guidance:
    verb = Action.CONFIRM if state is RecordState.IN_DOUBT else Action.RETRY
    return replace(
        guidance,
        advice=(
            f"{_MAY_BE_UNDONE} Run resolve if the effect is gone. Only if it remains, run {verb} to undo it, or waive "
            "to keep it"
        ),
        alert_lead=_MAY_BE_UNDONE,
        offers=(Offer(Action.RESOLVE, "If the effect is gone, record that"),),
    )
