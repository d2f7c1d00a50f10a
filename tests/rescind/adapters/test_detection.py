"""What is guessed about a step that declares no `effect_id`, `acts_on` or `lookup_by_key`."""

import functools
import json
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest

import rescind
from rescind import Request, idempotency_key
from rescind._core.adapters._bytecode import may_call_idempotency_key
from rescind._core.adapters._detection import CompletedCall, detect_shared_effect, list_returned_ids
from rescind._core.adapters._generated_ids import find_generated_ids, is_name
from rescind._core.adapters._record_names import infer_record_name, infer_record_names
from rescind._core.contract._models import ALL_FIELDS


@pytest.mark.parametrize(
    ("identifier", "arguments"),
    [
        ("on-call/ada", ["on-call", "ada"]),
        ("groups/7/members/42", [7, 42]),
        ("7/42", {"group": 7, "user": 42}),
        ("groups/on-call/members/42", ["on-call", 42]),
        ("arn:aws:iam::123456789012:user/ada", ["ada"]),
        ("https://logs-2.s3.amazonaws.com/", ["logs-2"]),
        ("www.example.com.", [{"name": "WWW.example.com"}]),
        ("db_acme_corp", ["Acme Corp"]),
        ("7:42", [7, 42]),
        ("ada-home", ["ada"]),
        ("123456789012:ada", ["ada"]),
        ("logs.ec2.internal", ["logs"]),
    ],
)
def test_id_that_repeats_the_arguments_is_a_name(identifier, arguments) -> None:
    assert is_name(identifier, arguments)


@pytest.mark.parametrize(
    "identifier",
    [
        "pay_123",
        "ticket-1",
        "order-1-8f3a",
        "order-1/2",
        "abcdef",
        17,
        "order-1-2",
        "reorder-1",
        "order-1st",
        "7-order-1-8",
        "tickets/21",
    ],
)
def test_id_with_a_part_of_its_own_is_no_name(identifier) -> None:
    assert not is_name(identifier, ["order-1", 1])


def build_call(value: Any, undo: list[Any] | None = None, **fields: Any) -> CompletedCall:
    """Return a call that credited Ann. `undo` is what its compensation receives, if it can receive the result."""
    defaults = {"arguments": {"who": "user-ann", "cents": 4200}, "has_lookup": False, "is_idempotent": None}
    return CompletedCall(value=value, derive_undo_arguments=undo and (lambda: undo), **defaults | fields)


RETURNED_IDS = {
    "a token with a digit": (build_call("pi_3n"), ["pi_3n"]),
    "a token in capitals": (build_call("INV-17"), ["INV-17"]),
    "a short code": (build_call("ok_1"), []),
    "a status": (build_call("created"), []),
    "a sentence": (build_call("added 42"), []),
    "a date": (build_call("2026-01-01"), []),
    "a document": (build_call("a1" * 101), []),
    "a balance": (build_call(42), []),
    "fields named like IDs": (
        build_call({"id": 1, "order_ref": 2, "reference": 3, "number": 4, "userId": 5, "ID": 6}),
        [1, 2, 3, 4, 5, 6],
    ),
    "other fields": (build_call({"paid": 1, "idle": 2, "etag": "pi_3n"}), []),
    "a nested list": (build_call({"order": {"id": [0, 1]}}), [0, 1]),
    "empty values and flags": (build_call({"id": [None, "", True]}), []),
    "a repeated argument": (build_call({"id": "user-ann"}), []),
    "a derived name of a call that may add up": (build_call("credit1-ann"), []),
    "a derived name with a lookup": (build_call("credit-ann", has_lookup=True), ["credit-ann"]),
    "a derived name of an idempotent call": (build_call("credit-ann", is_idempotent=True), ["credit-ann"]),
    "a name derived from one word": (build_call("credit-4200", has_lookup=True), ["credit-4200"]),
    "only an argument's prefix": (build_call("user-created", has_lookup=True), []),
    "a sentence with the name": (build_call("credited ann", has_lookup=True), []),
    "all that the undo receives": (build_call({"row": 7, "total": 9}, [7]), [7]),
    "the undo also receives the amount": (build_call(7, [7, 4200]), [7]),
    "the undo also receives a client": (build_call(7, [7, object()]), [7]),
    "an old value beside the name": (build_call(7, ["user-ann", 7]), []),
    "an old value beside a numeric name": (build_call(7, [12, 7], arguments=[12]), []),
    "a named ID beside the name": (build_call({"id": 7}, ["user-ann", 7]), [7]),
    "a token beside the name": (build_call({"charge": "pi_3n"}, ["user-ann", "pi_3n"]), ["pi_3n"]),
    "a derived name beside the name": (build_call("credit-ann", ["user-ann", "credit-ann"]), ["credit-ann"]),
}


@pytest.mark.parametrize(("call", "ids"), RETURNED_IDS.values(), ids=RETURNED_IDS)
def test_ids_in_a_result(call: CompletedCall, ids: list[Any]) -> None:
    assert list_returned_ids(call) == ids


def test_name_is_recognized_beside_an_equal_float() -> None:
    assert not find_generated_ids(build_call({"id": "members/42"}, arguments={"amount": 42.0, "user": 42}))


def test_error_in_undo_args_does_not_fail_the_call() -> None:
    call = CompletedCall([], "pi_3n", lambda: {}["id"], has_lookup=False, is_idempotent=None)
    assert list_returned_ids(call) == ["pi_3n"]


PAYMENT = ("id:", """["shop", ["'pi_3n'"]]""")

FINGERPRINTS = {
    "an ID": (build_call("pi_3n"), PAYMENT),
    "an ID and a status": (build_call({"id": "pi_3n", "status": "existed"}), PAYMENT),
    "IDs in any order": (build_call({"id": [3, 1, 4, 2, 1]}), ("id:", '["shop", ["1", "2", "3", "4"]]')),
    "a call that adds up": (build_call("pi_3n", is_idempotent=False), None),
    "such a call with a lookup": (build_call("pi_3n", is_idempotent=False, has_lookup=True), PAYMENT),
    "such a call whose undo receives the ID": (build_call("pi_3n", ["pi_3n"], is_idempotent=False), PAYMENT),
    "a constant": (build_call("ok"), None),
    "a constant with a lookup": (build_call({"b": 1, "a": 2}, has_lookup=True), ("", '{"a": 2, "b": 1}')),
    "an old value that the undo receives": (build_call("gold", ["user-ann", "gold"]), ("", '"gold"')),
    "a setter that is its own undo": (
        build_call({"b": 1, "a": 2}, [1], is_own_undo=True),
        ("previous:", '{"a": 2, "b": 1}'),
    ),
    "a credit that is its own undo": (build_call("ok", ["user-ann", -4200], is_own_undo=True), None),
}


@pytest.mark.parametrize(("call", "fingerprint"), FINGERPRINTS.values(), ids=FINGERPRINTS)
def test_fingerprint_of_an_effect_that_equal_calls_may_share(call: CompletedCall, fingerprint: Any) -> None:
    """The ledger compares the text's hash with those that earlier releases stored, so its form is fixed."""
    assert detect_shared_effect(call, "shop") == fingerprint


@pytest.mark.parametrize(
    ("given", "written", "identity"),
    [
        pytest.param({"user": 5, "plan": "five"}, {"plan": 5}, {"user": 5}, id="the field of the same name"),
        pytest.param({"new_plan": 5, "user": 5}, {"plan": 5}, {"user": 5}, id="a similar name"),
        pytest.param({"user": 5, "org": 5, "to": 5}, {"plan": 5}, {"org": 5, "user": 5}, id="the last equal"),
        pytest.param({"to": 5, "seats": 5}, {"plan": 5, "seats": 5}, {}, id="two equal values"),
        pytest.param({"user": 5, "set": {"plan": 6}}, {"plan": 6}, {"user": 5}, id="all values in one field"),
        pytest.param({"user": 5, "plan": None, "note": None}, {"plan": 6}, {"user": 5}, id="unset fields"),
        pytest.param(None, {"plan": 6}, {}, id="no request"),
    ],
)
def test_record_is_named_without_the_source_of_its_new_values(
    given: Any, written: Any, identity: Any
) -> None:
    assert infer_record_name("set_plan", given, written) == json.dumps(["set_plan", identity])


class SetPlan(Request):
    """A request whose `note` does not name the record."""

    user: int
    plan: str
    note: str


class CachingSetPlan(SetPlan):
    """A tool can learn any field through the private attribute."""

    _url: str = ""


@pytest.mark.parametrize(
    ("model", "reads", "fields"),
    [
        pytest.param(SetPlan, {"user", "plan"}, ["computed", "user"], id="some fields were read"),
        pytest.param(SetPlan, {"user", ALL_FIELDS}, ["computed", "note", "user"], id="all were read"),
        pytest.param(SetPlan, set(), ["computed", "note", "user"], id="no read was seen"),
        pytest.param(CachingSetPlan, {"user"}, ["computed", "note", "user"], id="a read may be hidden"),
    ],
)
def test_record_has_a_second_name_without_the_unread_fields(model: Any, reads: Any, fields: Any) -> None:
    tool = SimpleNamespace(name="set_plan", request_type=model)
    given = {"user": 5, "plan": "gold", "note": "asked", "computed": 1}
    whole, read = map(json.loads, infer_record_names(tool, given, reads, {"plan": "gold"}))
    assert whole == ["set_plan", {"user": 5, "note": "asked", "computed": 1}]
    assert list(read[1]) == fields


def test_request_that_is_serialized_as_text_has_no_fields_to_drop() -> None:
    tool = SimpleNamespace(name="set_plan", request_type=SetPlan)
    whole, read = infer_record_names(tool, "5:gold", {"user"}, {"plan": "gold"})
    assert whole == read


class Payments:
    """An application whose compensations are methods."""

    def refund(self) -> str:
        return idempotency_key()

    def void(self) -> str:
        return rescind.idempotency_key()


billing = ModuleType("billing")
billing.idempotency_key = lambda: "the application's own"

KEY_USES = {
    "a direct call": (Payments.refund, True),
    "a method": (Payments().refund, True),
    "a method that uses the module": (Payments().void, True),
    "under a decorator": (functools.wraps(Payments.refund)(lambda: None), True),
    "another function of the module": (lambda: rescind.remember, False),
    "another module's function": (lambda: billing.idempotency_key, False),
    "a module without the function": (lambda: json.idempotency_key, False),
    "an argument's attribute": (lambda payment: payment.idempotency_key, False),
    "an argument named like the module": (lambda rescind: rescind.idempotency_key, False),
    "an object without code": (functools.partial(print), False),
}


@pytest.mark.parametrize(("function", "may_call"), KEY_USES.values(), ids=KEY_USES)
def test_code_shows_whether_a_function_uses_its_key(function: Any, may_call: bool) -> None:
    assert may_call_idempotency_key(function) is may_call
