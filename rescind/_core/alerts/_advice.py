"""The action in a step's alert: the usual commands, with `hold` first. `show` and the console have all choices.

The action is stored as text in `OpenLine.to_do`, and `parse_action` in `_layout.py` finds its commands there. So write
a command for the saga with `format_options`, and put a warning into the text of the option that it concerns. A short
alert then never shows the command without its warning.
"""

from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._operator_calls import UnresolvedReason
from rescind._core.protocol._formatting import format_command, format_tool_command
from rescind._core.protocol._operator_input import list_result_options
from rescind._core.protocol._pivot_advice import (
    FAILED_STEP_ADVICE,
    Option,
    format_options,
    list_step_options,
    offer_hold,
    offer_show,
)
from rescind._core.protocol._states import RecordState
from rescind._core.protocol._undo_rules import REPEAT_WARNING
from rescind._core.reconciliation._payloads import (
    Action,
    ReconciliationStatus,
    UnresolvedStep,
    format_next_action,
    list_forward_hold,
    may_be_undone_already,
)

_LEADS = {
    UnresolvedReason.CONFLICT: "review the conflict, and decide whether the undo is safe.",
    UnresolvedReason.FINAL: "the error is not retryable, so check the provider.",
    UnresolvedReason.DISPUTED: "an operator resolved the step, but its lookup still found the effect.",
    UnresolvedReason.REOPENED: "nothing undoes the step until you decide again.",
}

_DECIDED_ONE_BY_ONE = (UnresolvedReason.DISPUTED, UnresolvedReason.REOPENED)


def format_alert_action(saga: str, status: ReconciliationStatus, step: UnresolvedStep) -> str:
    """Return what to do about a step, with each command for this saga on a line of its own."""
    lead, options = _advise_forward(saga, status, step) if step.goes_forward else _advise_undo(saga, step)
    text = format_options(lead, options)
    verb = _find_bulk_verb(status, step, options)
    if verb and step.tool:
        command = format_tool_command("rescind", verb, format_tool_name(step.tool))
        if verb == "retry" and step.how is UnresolvedReason.FINAL:
            command += " --include-refused"
        text += f"\nFor all such steps: `{command}`"
    text = format_options(text, [offer_show("Other choices" if options else "Details", saga)])
    return f"{text}\n{FAILED_STEP_ADVICE}." if _has_only_failed(step) else text


def _has_only_failed(step: UnresolvedStep) -> bool:
    """Return whether a step has failed, has no pending effect, and has neither a current nor an expired hold."""
    was_held = step.hold or step.has_expired_hold
    return step.has_failed and not was_held and not step.is_pending


def _find_bulk_verb(status: ReconciliationStatus, step: UnresolvedStep, options: list[Option]) -> str | None:
    """Return the command that handles this step together with all others of its tool, or None.

    No bulk command is offered for a step that it would skip, or whose work somebody may have done.
    """
    if _has_only_failed(step):
        # `describe_unfinished_saga` puts this command into the action only if the workflow can be reset.
        can_reset = status.unfinished and "rescind resume " in status.unfinished.to_do
        return "resume" if can_reset or any(option.verb == "resume" for option in options) else None
    if step.hold or step.waits_for_pivot:
        return None
    if step.is_reopened or step.how in _DECIDED_ONE_BY_ONE:
        return None
    if step.is_unrepeated or step.is_handed_over or may_be_undone_already(step):
        return None
    return "retry" if Action.RETRY in step.allowed_actions else None


def _advise_forward(
    saga: str, status: ReconciliationStatus, step: UnresolvedStep
) -> tuple[str, list[Option]]:
    """Return the first sentence and the options for a step of a saga that is past its pivot."""
    options = list_step_options(saga, status, step.step, step)
    if step.is_pending and not step.hold:
        return format_next_action(step), []
    if step.has_failed:
        usual = _select_options_after_failure(saga, step, options)
        lead = "this step's work is missing." if _has_only_failed(step) else format_next_action(step)
        return lead, usual
    if step.hold or step.has_expired_hold:
        return format_next_action(step), options
    return "check with the provider whether the step took effect.", options


def _select_options_after_failure(saga: str, step: UnresolvedStep, options: list[Option]) -> list[Option]:
    """Return `hold`, `confirm` and `resume`, as far as they apply. A failed step's `options` always have `confirm`."""
    by_verb = {option.verb: option for option in options}
    hold = list_forward_hold(saga, step.step, step)
    confirm = by_verb["confirm"]
    if "resume" not in by_verb:
        return [*hold, confirm]
    part = " Its partial effect is compensated first." if step.state is RecordState.APPLIED else ""
    text = f"Or fix the cause and resume.{part} WARNING: after manual work, this does it a second time"
    return [
        *hold,
        confirm._replace(text="Once you have done it, record that"),
        by_verb["resume"]._replace(text=text),
    ]


def _advise_undo(saga: str, step: UnresolvedStep) -> tuple[str, list[Option]]:
    """Return the first sentence and the options for a step that has to be undone.

    The first case that applies decides. The cases in which a plain retry is unsafe or impossible must stay above the
    last one, which offers it.
    """

    def offer(verb: Action, text: str, *options: str) -> Option:
        return Option(verb, text, format_command("rescind", verb, saga, step.step, options=options))

    note = ("--note", "WHAT WAS DONE")
    result = list_result_options(step.result_fields)
    if step.hold or step.waits_for_pivot:
        return f"{format_next_action(step)}.", []
    if step.is_unrepeated:
        return "check with the provider that the compensation did all of its work.", [
            offer(Action.RESOLVE, "Finish any remaining work manually, and record that", *note),
            offer(Action.RETRY, f"Or call the compensation again. {REPEAT_WARNING}"),
        ]
    if step.is_handed_over:
        return "the ledger has lost writes, and this step may already be undone. Check the provider first.", [
            offer(Action.RESOLVE, "If the effect is gone, record that", *note)
        ]
    if step.state is RecordState.IN_DOUBT:
        return "check with the provider whether the step took effect.", [
            offer(Action.CONFIRM, "If it took effect, record that to have it undone", *result),
            offer(Action.ABSENT, "If it had no effect"),
        ]
    can_retry = Action.RETRY in step.allowed_actions
    if not can_retry and (step.reversal or step.how is UnresolvedReason.UNTRIED):
        return "the step cannot be undone.", [
            offer(Action.RESOLVE, "Correct it manually, and record that", *note),
            offer(Action.WAIVE, "Or let its effect stay", "--note", "REASON"),
        ]
    hold = offer_hold("Before you undo it manually, hold it, or a retry may undo it twice", saga, step.step)
    correction = (
        [offer(Action.CONFIRM, "If the confirmed result is wrong", *result)] if step.is_confirmed else []
    )
    if may_be_undone_already(step):
        return "a call of the compensation got no answer, and may have worked. Check the provider first.", [
            hold,
            offer(Action.RESOLVE, "If the step is undone, record that", *note),
            *correction,
            offer(Action.RETRY, "Only if it is not, repeat the undo"),
        ]
    if step.is_retried_automatically:
        lead = "the undo is retried automatically."
    else:
        lead = _LEADS.get(step.how, "the undo waits for you.")
    return lead, [hold, *correction, offer(Action.RETRY, "Or repeat the undo once the cause is fixed")]
