"""The action in a step's alert: the usual commands, with `hold` first. `show` and the console have all choices.

The action is stored as text in `OpenLine.to_do`, and `parse_action` in `_layout.py` finds its commands there. So write
a command for the saga with `format_options`, and put a warning into the text of the option that it concerns. A short
alert then never shows the command without its warning.
"""

from rescind._core.contract._stored_texts import offers_resume
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.protocol._cases import Case, classify_step
from rescind._core.protocol._formatting import format_command, format_tool_command
from rescind._core.protocol._guidance import Guidance, get_guidance
from rescind._core.protocol._operator_input import Action, list_decision_options
from rescind._core.protocol._pivot_advice import (
    FAILED_STEP_ADVICE,
    Option,
    format_options,
    list_step_options,
    offer_show,
)
from rescind._core.protocol._states import RecordState
from rescind._core.reconciliation._advice import list_forward_hold
from rescind._core.reconciliation._payloads import ReconciliationStatus, UnresolvedStep

_CASES_WITH_A_RETRY = (
    Case.UNANSWERED,
    Case.CONFLICT,
    Case.REFUSED,
    Case.UNDO_FAILED,
    Case.DISPUTED,
    Case.REOPENED,
)


def format_alert_action(saga: str, status: ReconciliationStatus, step: UnresolvedStep) -> str:
    """Return what to do about a step, with each command for this saga on a line of its own."""
    case = _classify_with_tool(step)
    guidance = get_guidance(step, case)
    if step.goes_forward:
        options = _list_forward_options(saga, status, step)
    else:
        options = list_step_options(saga, status, step.step, step) or _list_undo_options(saga, step, guidance)
    text = format_options(_choose_lead(step, case, guidance), options)
    if command := _format_bulk_command(status, step, guidance, options):
        text += f"\nFor all such steps: `{command}`"
    text = format_options(text, [offer_show("Other choices" if options else "Details", saga)])
    return f"{text}\n{FAILED_STEP_ADVICE}." if step.goes_forward and guidance.bulk_verb == "resume" else text


def _classify_with_tool(step: UnresolvedStep) -> Case:
    """Correct the ledger's case by whether the step's tool has a compensation, which only a worker knows."""
    case = classify_step(step)
    if step.is_irreversible and case in _CASES_WITH_A_RETRY:
        return Case.NO_UNDO
    if case is Case.NO_UNDO and Action.RETRY in step.allowed_actions:  # the tool has been registered since
        return Case.UNDO_FAILED
    return case


def _choose_lead(step: UnresolvedStep, case: Case, guidance: Guidance) -> str:
    if guidance.alert_lead is None:
        return f"{guidance.advice.removesuffix('.')}."
    if case is Case.UNDO_FAILED and step.is_retried_automatically:
        return "the undo is retried automatically."
    return guidance.alert_lead


def _format_bulk_command(
    status: ReconciliationStatus, step: UnresolvedStep, guidance: Guidance, options: list[Option]
) -> str | None:
    """Return the command that handles this step together with all others of its tool, if it can."""
    if not step.tool:
        return None
    tool = format_tool_name(step.tool)
    if guidance.bulk_verb == "resume" and _can_resume(status, options):
        return format_tool_command("rescind", "resume", tool)
    if guidance.bulk_verb == "retry" and Action.RETRY in step.allowed_actions:
        command = format_tool_command("rescind", "retry", tool)
        return f"{command} --include-refused" if classify_step(step) is Case.REFUSED else command
    return None


def _can_resume(status: ReconciliationStatus, options: list[Option]) -> bool:
    can_reset = status.unfinished is not None and offers_resume(status.unfinished.to_do)
    return can_reset or any(option.verb == "resume" for option in options)


def _list_undo_options(saga: str, step: UnresolvedStep, guidance: Guidance) -> list[Option]:
    return [
        Option(
            action,
            text,
            format_command(
                "rescind", action, saga, step.step, options=list_decision_options(action, step.result_fields)
            ),
        )
        for action, text in guidance.offers
    ]


def _list_forward_options(saga: str, status: ReconciliationStatus, step: UnresolvedStep) -> list[Option]:
    """Return the options for a step of a saga that is past its pivot."""
    if step.is_pending and not step.hold:
        return []
    options = list_step_options(saga, status, step.step, step)
    return _select_options_after_failure(saga, step, options) if step.has_failed else options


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
