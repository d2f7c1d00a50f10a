"""The decisions that suit an unresolved step, and whether one has settled it."""

from collections.abc import Mapping, Sequence

from pydantic import JsonValue

from rescind._core.ledger._operator_calls import OpenEffect, OpenSaga, UnresolvedReason
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._views import SagaView
from rescind._core.protocol._formatting import format_command
from rescind._core.protocol._operator_input import ResultField, list_result_options
from rescind._core.protocol._payloads import has_lookup, parse_origin
from rescind._core.protocol._states import OUTSTANDING_STATES, RecordState
from rescind._operator._errors import ExitCode, Stopped
from rescind.parsing import Unreadable
from rescind.parsing._document import parse_document
from rescind.reconciliation import Action, Answer, OperatorInput

_COMMANDS_BY_CAUSE: Mapping[UnresolvedReason, tuple[str, ...]] = {
    UnresolvedReason.IN_DOUBT: ("confirm", "absent"),
    UnresolvedReason.UNTRIED: ("resolve", "waive"),
}
_OPTIONS_TO_FILL_IN: Mapping[str, tuple[str, ...]] = {
    "resolve": ("--note", "WHAT WAS DONE"),
    "waive": ("--note", "REASON"),
    "reopen": ("--note", "REASON"),
    "hold": ("--for", "30m"),
}


def get_step_name(saga: OpenSaga, effect: OpenEffect) -> str:
    """Return an unresolved effect's step ID."""
    return effect.key.removeprefix(f"{strip_namespace(saga.id)}/")


def is_unrepeated(view: SagaView | None, step: str) -> bool:
    """Return whether a step counts as undone, although its compensation never returned."""
    return view is not None and any(
        effect.is_unrepeated and effect.key == f"{strip_namespace(view.id)}/{step}" for effect in view.effects
    )


def list_suggested_verbs(effect: OpenEffect) -> tuple[str, ...]:
    """Return the decisions that suit the reason why a step is unresolved."""
    verbs = _COMMANDS_BY_CAUSE.get(effect.how, ("retry", "resolve", "waive"))
    if effect.hold:
        return ("resolve", "waive")
    is_correctable = effect.is_confirmed and "retry" in verbs
    return ("confirm", *verbs) if is_correctable else verbs


def suggest_commands(
    saga: OpenSaga, effect: OpenEffect, command: str, *, preferred: str | None = None
) -> list[str]:
    """Return a command for each suggested decision, or only for the `preferred` one if it suits the step.

    `hold` comes first, because a manual undo without it can race with a retry and refund twice.
    """
    target = (strip_namespace(saga.id), get_step_name(saga, effect))
    verbs = list_suggested_verbs(effect)
    if "retry" in verbs and not effect.is_unrepeated:
        verbs = ("hold", *verbs)
    if effect.is_being_retried:  # no other decision is accepted until the attempt has ended
        verbs = ("hold",)
    elif preferred and (preferred in verbs or (preferred == "retry" and _can_repeat_lookup(effect))):
        verbs = (preferred,)
    release = [format_command(command, "hold", *target, options=("--for", "0"))] if effect.hold else []
    return [*(format_step_command(command, verb, *target, effect.result_fields) for verb in verbs), *release]


def _can_repeat_lookup(effect: OpenEffect) -> bool:
    if effect.how is not UnresolvedReason.IN_DOUBT or effect.hold:
        return False
    origin = parse_origin(effect.origin)
    return origin is not None and has_lookup(origin.undo)


def format_step_command(
    command: str, verb: str, saga: str, step: str, result_fields: Sequence[ResultField] = ()
) -> str:
    """Return a decision's command with its required options. The operator replaces the words in capitals."""
    options = list_result_options(result_fields) if verb == "confirm" else _OPTIONS_TO_FILL_IN.get(verb, ())
    return format_command(command, verb, saga, step, options=options)


def parse_result_option(text: str | None) -> JsonValue:
    """Parse the result of a `confirm`, or raise `Stopped`."""
    try:
        return None if text is None else parse_document(text, is_json=True).plain
    except Unreadable as error:
        raise Stopped(
            f"Invalid --result: {error}. Nothing was sent. Replace each placeholder in capitals with the "
            "provider's value, and put double quotes around text.",
            ExitCode.BAD_INPUT,
        ) from None


def reject_placeholder(decision: OperatorInput, effect: OpenEffect) -> None:
    """Raise `Stopped` for a `confirm` that the worker would reject, so that no question about it is asked first."""
    if problem := decision._describe_placeholder(effect.result_fields):  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]  # (the class is public)
        raise Stopped(f"{problem}. Nothing was sent.", ExitCode.BAD_INPUT)


def is_decision_complete(verb: Action, result: Answer) -> bool:
    """Return whether a decision has done what it is for, and the lookup agrees."""
    if result.hold:
        return not (result.hold.in_flight_until or result.hold.may_have_effect)
    if verb is Action.HOLD:
        return result.state in (*OUTSTANDING_STATES, RecordState.ABSENT)
    is_closed = not result.state.is_unresolved and result.state is not RecordState.UNDOING
    return (is_closed or verb is Action.REOPEN) and not result.disagreement
