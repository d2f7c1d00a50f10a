"""What a compensation receives, with and without `undo_args`."""

from collections.abc import Mapping, Sequence
from typing import Any, Literal, NamedTuple, NewType, TypedDict

import nexusrpc
import pytest
from pydantic import BaseModel
from temporalio import activity

from rescind import ToolRefused, undoable, undoable_remote
from rescind._core.adapters._activity_adapter import get_adapter
from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES, build_undoable_tools
from rescind._core.own_undo._matching import CompensationCall, StepUndo
from tests.rescind.adapters.steps.conftest import isolated_declarations  # noqa: F401  (an autouse fixture)

REQUEST = {"order": "o-1", "cents": 42}
STATED = {"idempotent": True, "undo_idempotent": True, "creates": True}

PaymentId = NewType("PaymentId", str)


class Payment(BaseModel):
    """A result that can be iterated."""

    id: str


class PaymentDict(TypedDict):
    """A result that is a dict at run time."""

    id: str


def define_charge(returns: Any = str) -> Any:
    async def charge(order: str, cents: int) -> Any: ...

    charge.__annotations__["return"] = returns
    return activity.defn(charge)


def derive(tool: Any, result: Any = "pay-1") -> Any:
    return get_adapter(tool).derive_undo_arguments(REQUEST, result)


@pytest.mark.parametrize(
    ("undo", "expected"),
    [
        (lambda payment: None, ["pay-1"]),
        (lambda cents, payment, order: None, [42, "pay-1", "o-1"]),
        (lambda payment, reason="saga": None, ["pay-1"]),
        (lambda payment, reason="saga", cents=0: None, ["pay-1", "saga", 42]),
        (lambda order, payment=None: None, ["o-1", None]),
    ],
)
def test_one_required_parameter_without_an_argument_receives_the_result(undo: Any, expected: Any) -> None:
    assert derive(undoable(define_charge(), undo=undo, **STATED)) == expected


@pytest.mark.parametrize(
    ("returns", "kind", "options", "is_accepted"),
    [
        (Payment, Payment | None, {"undo_if_unsure": True}, True),
        (Any, str, {}, True),
        (PaymentId, str, {}, True),
        (Literal["a"], str, {}, True),
        (PaymentDict, Mapping[str, Any], {}, True),
        (dict, PaymentDict, {}, True),
        (list[str], Sequence[str], {}, True),
        (str | None, str, {"failed_if": lambda result: result is None}, True),
        (str | None, str, {}, False),
        (str, str, {"undo_if_unsure": True}, False),
        (Payment, str, {}, False),
        (str, PaymentDict, {}, False),
        (list[str], list[int], {}, False),
        (None, Any, {}, False),
    ],
)
def test_parameter_must_be_able_to_hold_the_result(
    returns: Any, kind: Any, options: Any, is_accepted: bool
) -> None:
    def refund(payment: Any) -> None: ...

    refund.__annotations__["payment"] = kind
    if is_accepted:
        assert derive(undoable(define_charge(returns), undo=refund, **STATED, **options), None) == [None]
    else:
        with pytest.raises(ToolRefused, match="'payment'"):
            undoable(define_charge(returns), undo=refund, **STATED, **options)


def refund_cents(cents: str) -> None: ...


@pytest.mark.parametrize("undo", [refund_cents, lambda payment, amount: None, lambda *payments: None])
def test_mistyped_or_ambiguous_parameter_does_not_receive_the_result(undo: Any) -> None:
    with pytest.raises(ToolRefused, match="undo_args"):
        undoable(define_charge(), undo=undo, **STATED)


@pytest.mark.parametrize(
    ("undo_args", "result", "expected"),
    [
        *((lambda _, result: result, value, [value]) for value in ("pay-1", {"id": "pay-1"}, 7, None)),
        (lambda _, result: result.encode(), "pay-1", [b"pay-1"]),
        (lambda _, result: Payment(id=result), "pay-1", [Payment(id="pay-1")]),
        (lambda args, _: args, None, ["o-1", 42]),
        (lambda _, result: result, ["a", "b"], ["a", "b"]),
        (lambda _, result: result.values(), {"id": "a", "key": "b"}, ["a", "b"]),
        (lambda _, result: (item for item in result), "ab", ["a", "b"]),
    ],
)
def test_only_a_collection_from_undo_args_is_unpacked(undo_args: Any, result: Any, expected: Any) -> None:
    assert (
        derive(
            undoable(define_charge(Any), undo=lambda *_: None, undo_args=undo_args, **STATED),
            result,
        )
        == expected
    )


class Receipt(NamedTuple):
    """A result that is a tuple."""

    id: str


@pytest.mark.parametrize(
    ("kind", "undo_args", "expected"),
    [
        (Receipt, lambda _, result: Receipt(*result), [Receipt("a")]),
        (str, lambda _, result: Receipt(*result), ["a"]),
        (list[str] | None, lambda _, result: result, [["a"]]),
        (list[str], lambda _, result: [result], [["a"]]),
        (set[str], lambda _, result: set(result), [{"a"}]),
    ],
)
def test_collection_is_one_argument_if_the_undo_is_annotated_with_it(
    kind: Any, undo_args: Any, expected: Any
) -> None:
    def refund(payment: Any) -> None: ...

    refund.__annotations__["payment"] = kind
    assert (
        derive(
            undoable(define_charge(Any), undo=refund, undo_args=undo_args, **STATED),
            ["a"],
        )
        == expected
    )


@pytest.mark.parametrize(
    ("undo", "expected"),
    [
        (lambda payment: None, ["pay-1"]),
        (lambda order, cents: None, ["o-1", 42]),
        (lambda name, amount: None, ["o-1", 42]),
    ],
)
def test_remote_undo_receives_the_result_only_if_it_cannot_take_the_arguments(
    undo: Any, expected: Any
) -> None:
    undoable_remote(define_charge(), undo=activity.defn(name="refund")(undo), **STATED)
    assert REMOTE_DECLARATIONS["remote.charge"].derive_undo_arguments(REQUEST, "pay-1") == expected


def test_remote_undo_that_could_take_the_arguments_or_the_result_needs_undo_args() -> None:
    charge, refund = define_charge(), activity.defn(name="refund")(lambda order, amount: None)
    with pytest.raises(ToolRefused, match=r"undo_args=lambda args, result: \[args.order, args.cents\]"):
        undoable_remote(charge, undo=refund, **STATED)
    undoable_remote(charge, undo=refund, undo_args=lambda args, _: [args.order, args.cents], **STATED)
    assert REMOTE_DECLARATIONS["remote.charge"].derive_undo_arguments(REQUEST, "pay-1") == ["o-1", 42]


def test_nexus_undo_receives_the_result_if_that_is_its_input_type() -> None:
    @nexusrpc.service
    class Payments:
        charge: nexusrpc.Operation[Payment, str]
        refund: nexusrpc.Operation[str, None]

    undoable_remote(Payments.charge, undo=Payments.refund, service=Payments, **STATED)
    declared = REMOTE_DECLARATIONS["remote.payments.charge"]
    assert declared.derive_undo_arguments({}, "pay-1") == ["pay-1"]


def test_remote_undo_args_are_not_unpacked_from_a_string() -> None:
    undoable_remote("Charge", undo="Refund", undo_args=lambda _, result: result, **STATED)
    assert REMOTE_DECLARATIONS["remote.charge"].derive_undo_arguments({}, "pay-1") == ["pay-1"]


@pytest.mark.parametrize(
    ("declared", "mock", "expected"),
    [
        (lambda payment: None, lambda order: None, ["pay-1"]),
        (lambda payment: None, lambda *_: None, ["pay-1"]),
        (lambda order: None, lambda _: None, ["o-1"]),
        (lambda order, cents: None, lambda cents: None, [42]),
        (None, lambda payment: None, ["pay-1"]),
    ],
)
def test_declared_undo_decides_what_its_mock_receives(declared: Any, mock: Any, expected: Any) -> None:
    charge, define = define_charge(), activity.defn(name="refund")
    undoable(charge, undo=define(declared) if declared else "refund", **STATED)
    assert derive(*build_undoable_tools([charge, define(mock)])) == expected


@pytest.mark.parametrize(
    ("arguments", "is_undo", "is_undo_with_more"),
    [(["pay-1"], True, True), (["pay-1", "late"], False, True), (["pay-2"], False, False)],
)
def test_own_call_is_matched_by_the_result(arguments: Any, is_undo: bool, is_undo_with_more: bool) -> None:
    undoable(
        define_charge(), undo=activity.defn(name="refund")(lambda payment, reason="saga": None), **STATED
    )
    undo = StepUndo(UNDOABLE_ACTIVITIES["charge"], REQUEST, {"value": "pay-1"})
    call = CompensationCall(name="refund", service=None, target="queue", arguments=arguments)
    assert undo.matches(call, "queue") == is_undo
    assert undo.matches(call, "queue", allow_further=True) == is_undo_with_more
