"""The console's messages name its own controls, and no command, flag or code."""

import re
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from temporalio.service import RPCError, RPCStatusCode

from activities.hotel_stays import BOOK_BLIND_STAY
from rescind._core.contract._sentences import ADVICE_PREFIX
from rescind._core.ledger._operator_calls import OpenEffect, OpenSaga
from rescind._core.protocol._cases import UnresolvedReason
from rescind._core.protocol._operator_input import Hold, ResultField, format_hold_refusal
from rescind._core.protocol._states import RecordState, SagaState
from rescind._core.reconciliation._reconciler import _SAME_KEY_NOTE
from rescind._core.reports._waits import Wait, WaitKind, WaitState
from rescind._core.worker.lookup._result_fields import list_result_fields
from rescind._operator._errors import Stopped
from rescind._operator._resume import _refuse
from rescind._operator._submit import build_decision_rpc_error
from rescind.cli import Server
from rescind.console._forms import DecisionForm, UnresolvedCase
from rescind.console._wording import reword_error, reword_message

COMMAND_OR_CODE = re.compile(
    r"`| --\w|\brescind \w|\b[Rr]uns? (retry|resolve|waive|confirm|hold|this)|\w_\w|\.\."
)
NOW = datetime(2030, 1, 1, tzinfo=UTC)
HOLD = Hold(who="anna", until=NOW)
SAGA = OpenSaga("n/order/run", SagaState.OPEN, 0, None, None, None, 1, (), pivot="ship#1")
STUCK = OpenEffect(
    "order/run/pay#1", (1,), "pay", 1, {}, None, RecordState.STUCK, UnresolvedReason.FINAL, NOW, None, 1
)
FAILED = {"goes_forward": True, "has_failed": True, "state": RecordState.ABSENT}


@pytest.mark.parametrize(
    "changes",
    [
        *({"how": reason} for reason in UnresolvedReason),
        *(
            {flag: True}
            for flag in ("is_unrepeated", "waits_for_pivot", "is_handed_over", "has_unknown_undo")
        ),
        *({flag: True} for flag in ("is_confirmed", "is_being_retried", "goes_forward")),
        {"hold": HOLD},
        *(FAILED | more for more in ({}, {"hold": HOLD}, {"is_pending": True}, {"has_expired_hold": True})),
    ],
    ids=str,
)
def test_advice_has_no_command_or_code(changes: dict) -> None:
    advice = UnresolvedCase(SAGA, replace(STUCK, **changes)).format_advice(is_read_only=False)
    assert advice
    assert not COMMAND_OR_CODE.search(advice), advice


@pytest.mark.parametrize(
    "message",
    [
        format_hold_refusal("pay#1", HOLD),
        _SAME_KEY_NOTE,
        _refuse(SAGA.id, "it is held").refusal,
        *(
            str(
                build_decision_rpc_error(Server(None, "here"), RPCError(text, RPCStatusCode.UNAVAILABLE, b""))
            )
            for text in (
                "Unable to perform workflow execution update due to Workflow Task in failed state.",
                "Busy.",
            )
        ),
    ],
)
def test_message_has_no_command_or_double_stop(message: str) -> None:
    assert COMMAND_OR_CODE.search(message)
    assert not COMMAND_OR_CODE.search(reword_message(message)), reword_message(message)


def test_choices_past_the_pivot_and_a_frozen_worker_name_no_command_or_code() -> None:
    wait = Wait(
        kind=WaitKind.WORKFLOW_TASK,
        state=WaitState.QUEUED,
        workflow_id="order",
        attempts=1,
        queued_since=NOW.replace(year=2020),
    )
    choices = dict(UnresolvedCase(SAGA, replace(STUCK, **FAILED)).actions)
    for text in (reword_message(wait.advice), *choices.values()):
        assert not COMMAND_OR_CODE.search(text), text


def test_providers_error_is_left_alone() -> None:
    error = "Refused: run retry with --force in ../shop or `cd ..` later..."
    assert reword_message(error) == reword_error(error) == error


def test_error_loses_its_commands_and_its_advice_to_the_author() -> None:
    error = f"Run `rescind resolve` if it is undone, and `rescind retry` if not{ADVICE_PREFIX}declare lookup="
    assert reword_error(error) == "Choose Resolve if it is undone, and Retry if not"


@pytest.mark.parametrize("price", ["90,00", "90.00", "true", '"90"'])
def test_price_must_be_a_whole_number_and_its_error_gives_the_unit(price: str) -> None:
    effect = replace(STUCK, result_fields=tuple(list_result_fields(BOOK_BLIND_STAY)))
    form = DecisionForm(action="confirm", saga=SAGA.id, who="anna", result_fields={2: price})
    with pytest.raises(Stopped, match=r"price .* cents"):
        form.parse_result(effect)
    assert form.model_copy(update={"result_fields": {2: "9000"}}).parse_result(effect) == {"price": 9000}


@pytest.mark.parametrize(
    ("kind", "text", "value"), [("number", "12", 12), ("boolean", "false", False), ("array", "[1]", [1])]
)
def test_result_field_accepts_a_value_of_its_type(kind: str, text: str, value: object) -> None:
    form = DecisionForm(action="confirm", saga=SAGA.id, who="anna", result_fields={0: text})
    assert form.parse_result(replace(STUCK, result_fields=(ResultField(name="", type=kind),))) == value
