"""Which decisions are accepted, and what an operator is asked to fill in."""

import pytest
from pydantic import BaseModel
from temporalio.exceptions import ApplicationError

from rescind._core.protocol import _operator_input as inputs
from rescind._core.protocol._operator_input import Hold, Identity, Proof, ResultField


class Decision(BaseModel):
    """The parts that the Updates of operators and approvers share."""

    step: inputs.StepName = "pay#1"
    who: inputs.OperatorName = "anna"
    note: inputs.OperatorNote = "checked"
    proof: Proof | None = None


def parse(argument: object) -> Decision:
    return inputs.parse_update_input(Decision, "waive", argument, ApplicationError)


PROOF = {"statement": "waive", "signature": "signed"}


@pytest.mark.parametrize(
    ("field", "longest"),
    [("step", 2500), ("who", 200), ("note", 2000), ("statement", 16_000), ("signature", 32_000)],
)
def test_text_is_neither_empty_nor_too_long(field: str, longest: int) -> None:
    def with_length(length: int) -> dict[str, object]:
        text = {field: "x" * length}
        return {"proof": PROOF | text} if field in PROOF else text

    for argument in map(with_length, (1, longest)):
        assert parse(argument).model_dump(exclude_unset=True) == argument
    for argument in map(with_length, (0, longest + 1)):
        with pytest.raises(ApplicationError, match=f"{field}:"):
            parse(argument)


REJECTED = {
    "a blank name and note": ({"who": " ", "note": "\n"}, "who:.*note:"),
    "a number as the name": ({"who": 7}, "who:"),
    "an unknown part of a proof": ({"proof": PROOF | {"verified": True}}, "proof.verified:"),
    "no object": ("pay#1", "argument:"),
    "not UTF-8": ({"who": "\ud800"}, "argument:"),
}


@pytest.mark.parametrize(("argument", "named"), REJECTED.values(), ids=REJECTED)
def test_rejection_names_every_wrong_field(argument: object, named: str) -> None:
    with pytest.raises(ApplicationError, match=named):
        parse(argument)


def test_characters_that_cannot_be_stored_are_replaced() -> None:
    text = "a\0\ud800\udfffé"
    decision = Decision(who=text, note=text)
    assert decision.who == decision.note == Identity(name=text).name == "a\ufffd\ufffd\ufffdé"


def test_name_alone_is_unverified() -> None:
    assert Identity(name="anna").model_dump() == {
        "name": "anna",
        "method": "unverified",
        "proof": None,
        "policy": None,
    }
    assert list(inputs.IdentityMethod) == ["unverified", "ssh", "login", "workflow"]


def test_label_of_a_signed_decision_omits_the_name_that_it_claims() -> None:
    assert "anna" in inputs.format_decision_summary("waive", "anna", None)
    assert "anna" not in inputs.format_decision_summary("waive", "anna", Proof(**PROOF))


SOON = "2026-05-01T12:00:45+02:00"
HOLDS = {
    "nothing is running": ({}, []),
    "an undo is in flight": ({"in_flight_until": SOON}, ["10:00:45"]),
    "the work may be done": ({"may_have_effect": True}, ["do not", "provider"]),
    "the work is in flight": ({"may_have_effect": True, "in_flight_until": SOON}, ["do not"]),
}


@pytest.mark.parametrize(("fields", "warnings"), HOLDS.values(), ids=HOLDS)
def test_hold_warns_while_manual_work_could_be_a_duplicate(fields, warnings: list[str]) -> None:
    text = Hold(who="anna\nb", until="2026-05-01T12:30:00+02:00", **fields).text
    assert [warning for warning in ("10:00:45", "do not", "provider") if warning in text] == warnings
    assert "anna | b until 2026-05-01 10:30 UTC" in text


ID, CENTS = ResultField(name="id", type="string"), ResultField(name="cents", type="integer")
MEMO, NOTHING = ResultField(name="memo", type="string", is_required=False), ResultField(name="", type="null")
TEMPLATES = {
    "a string": ([ResultField(name="", type="string")], '"RESULT"'),
    "a number": ([ResultField(name="", type="integer")], "RESULT"),
    "required and optional fields": ([ID, MEMO, CENTS], '{"id": "ID", "cents": CENTS}'),
    "only an optional field": ([MEMO], '{"memo": "MEMO"}'),
    "an unknown type": ([], "RESULT AS JSON"),
}


@pytest.mark.parametrize(("fields", "template"), TEMPLATES.values(), ids=TEMPLATES)
def test_confirm_suggests_the_shape_of_the_result(fields, template: str) -> None:
    assert inputs.list_result_options(fields) == ("--result", template)


def test_step_that_returns_nothing_is_confirmed_without_a_result() -> None:
    assert inputs.list_result_options([NOTHING]) == ()
    assert inputs.format_result_template([NOTHING]) == "{}"


def test_placeholder_that_was_left_in_a_result_is_named() -> None:
    assert inputs.find_result_placeholder({"id": "pay-1", "cents": "CENTS"}, [ID, CENTS]) == "CENTS"
    assert inputs.find_result_placeholder("RESULT", []) == "RESULT"
