"""The decisions that suit an unresolved step, and whether one has settled it."""

from collections.abc import Sequence

from pydantic import JsonValue

from rescind._core.ledger._operator_calls import OpenEffect, OpenSaga
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._views import SagaView
from rescind._core.protocol._cases import Case, classify_step
from rescind._core.protocol._formatting import format_command
from rescind._core.protocol._operator_input import ResultField, list_decision_options
from rescind._core.protocol._payloads import has_lookup
from rescind._core.protocol._states import OUTSTANDING_STATES, RecordState
from rescind._core.protocol._step_facts import parse_origin
from rescind._operator._errors import ExitCode, Stopped
from rescind.parsing import Unreadable
from rescind.parsing._document import parse_document
from rescind.reconciliation import Action, Answer, OperatorInput


def get_step_name(saga: OpenSaga, effect: OpenEffect) -> str:
    """Return an unresolved effect's step ID."""
    return effect.key.removeprefix(f"{strip_namespace(saga.id)}/")


def is_unrepeated(view: SagaView | None, step: str) -> bool:
    """Return whether a step counts as undone, although its compensation never returned."""
    return view is not None and any(
        effect.is_unrepeated and effect.key == f"{strip_namespace(view.id)}/{step}" for effect in view.effects
    )


def suggest_commands(
    saga: OpenSaga, effect: OpenEffect, command: str, *, preferred: Action | None = None
) -> list[str]:
    """Return a command for each suggested decision, or only for the `preferred` one if it suits the step."""
    target = (strip_namespace(saga.id), get_step_name(saga, effect))
    verbs = effect.guidance.decisions
    if preferred is Action.RETRY and _can_repeat_lookup(effect):
        verbs = (Action.RETRY,)
    elif preferred and preferred in verbs:
        verbs = (preferred,)
    release = [format_command(command, "hold", *target, options=("--for", "0"))] if effect.hold else []
    return [*(format_step_command(command, verb, *target, effect.result_fields) for verb in verbs), *release]


def _can_repeat_lookup(effect: OpenEffect) -> bool:
    if effect.hold or effect.is_being_retried or classify_step(effect) is not Case.IN_DOUBT:
        return False
    origin = parse_origin(effect.origin)
    return origin is not None and has_lookup(origin.undo)


def format_step_command(
    command: str, verb: Action, saga: str, step: str, result_fields: Sequence[ResultField] = ()
) -> str:
    """Return a decision's command with its required options. The operator replaces the words in capitals."""
    return format_command(command, verb, saga, step, options=list_decision_options(verb, result_fields))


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
