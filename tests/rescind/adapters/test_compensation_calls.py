"""A call is a step's compensation only if it has the target and every argument that the step's undo passes."""

import functools
from dataclasses import dataclass
from typing import Any

import pytest
from pydantic import BaseModel

import rescind
from rescind import undoable, undoable_remote
from rescind._core.adapters._bytecode import may_call_idempotency_key
from rescind._core.adapters._undoable import build_undoable_tools
from rescind._core.own_undo._matching import (
    CompensationCall,
    Overlap,
    StepUndo,
    find_compensated_tools,
    name_arguments,
)
from tests.rescind.adapters.steps.accounts import Accounts
from tests.rescind.adapters.steps.conftest import isolated_declarations  # noqa: F401  (an autouse fixture)

REQUEST = {"account": "ada", "cents": 700}
STATED = {"idempotent": True, "undo_idempotent": True, "creates": True}
BY_RESULT = {"undo_args": lambda _, payment: [payment.upper()]}


def make_call(*arguments: Any, target: str = "bank") -> CompensationCall:
    return CompensationCall(name="refund", service=None, target=target, arguments=list(arguments))


@dataclass
class _Refund:
    payment: Any
    reason: str = ""


class _RefundModel(BaseModel):
    payment: Any
    reason: str = "rollback"


def build_undo(request: Any = REQUEST, result: Any = "pay-1", registered: Any = None) -> StepUndo:
    (declaration,) = find_compensated_tools(None, "refund").values()
    return StepUndo(declaration, request, {"value": result}, registered)


def matches(call: CompensationCall, request: Any = REQUEST, queue: Any = "bank", **options: Any) -> bool:
    return build_undo(request, **options).matches(call, queue)


@pytest.mark.parametrize(
    ("options", "exact", "further", "others"),
    [
        (
            {"undo": Accounts.refund},
            [["ada", 700], ["ada", 700, "rollback"]],
            [["ada", 700, "own"]],
            [[], ["ada"], ["bob", 700], ["ada", 100]],
        ),
        ({"undo": Accounts.refund} | BY_RESULT, [["PAY-1"], ["PAY-1", None]], [["PAY-1", 100]], [["PAY-2"]]),
        ({"undo": "refund"}, [["ada", 700]], [["ada", 700, "own"]], [[], ["ada"], ["ada", 100]]),
        ({"undo": "refund"} | BY_RESULT, [["PAY-1"]], [], [["ada", 700]]),
        *(
            (
                {"undo": "refund", "undo_args": lambda _, payment, kind=kind: [kind(payment=payment)]},
                [[vars(kind(payment="pay-1"))]],
                [[{"payment": "pay-1", "reason": "own"}]],
                [[vars(kind(payment="pay-2"))], ["pay-1"]],
            )
            for kind in (_Refund, _RefundModel)
        ),
    ],
    ids=["by parameter name", "by result", "named undo", "named undo by result", "dataclass", "model"],
)
@pytest.mark.filterwarnings("ignore")  # outside a worker, Temporal's converter warns about the model
def test_call_matches_only_with_the_arguments_of_the_undo(
    options: Any, exact: Any, further: Any, others: Any
) -> None:
    undoable(Accounts.charge, **STATED, **options)
    calls, undo = [make_call(*arguments) for arguments in exact + further + others], build_undo()
    assert [call.arguments for call in calls if undo.matches(call, "bank")] == exact
    assert [
        call.arguments for call in calls if undo.matches(call, "bank", allow_further=True)
    ] == exact + further


def check_overlaps(undo: StepUndo, *expected: list[Any]) -> None:
    """The lists hold the calls for which there is no overlap, a possible one, and a presumed one."""
    calls = [arguments for group in expected for arguments in group]
    assert (
        *([call for call in calls if undo.compare(make_call(*call)) is kind] for kind in Overlap),
    ) == expected


def pass_result(_: Any, paid: Any) -> list[Any]:
    return [paid]


def pass_both(args: Any, paid: Any) -> list[Any]:
    return [args.account, paid]


@pytest.mark.parametrize(
    ("undo_args", "result", "overlaps"),
    [
        (pass_result, "p1", ([["p2"]], [["p2", 700], ["ada"]], [["p1", 100], ["p2", "p1"], [None, 100], []])),
        (pass_result, 41, ([], [[42]], [[41, 100], ["41"]])),
        (pass_result, None, ([], [], [["p2"]])),
        (lambda _, paid: [f"/{paid}"], "p1", ([["/p2"]], [], [["/p1", 100]])),
        (pass_both, "p1", ([["bob", "p2"]], [["ada", "p2"]], [["bob", "p1"]])),
        (pass_both, "6.80", ([], [["bob", "1.00"]], [["ada", "1.00"]])),
        (pass_result, {"id": 41, "net": 680}, ([], [[{"id": 42, "net": 680}]], [[{"id": 41, "net": 1}]])),
        (
            pass_result,
            {"payment_id": "p1", "status": "paid"},
            ([], [[{"payment_id": "p2", "status": "paid"}]], [[{"payment_id": "p1", "status": "open"}]]),
        ),
        (pass_result, {"id": "ada", "status": "paid"}, ([], [], [[{"id": "ada", "status": "open"}]])),
        (lambda _, paid: [paid["id"]], {"id": "p1", "charge": "c1"}, ([["p2"]], [], [["c1", 100]])),
        (pass_result, ["1a", "1b"], ([[["2a"]]], [], [[["2a", "1b"]], [[]]])),
        (lambda args, _: [args.account, args.cents], "ok", ([["bob", 100]], [["bob", 700]], [["ada", 100]])),
        (lambda args, _: [args.cents, args.account], "ok", ([[1, "bob"]], [], [[700, "bob"], [1, "ada"]])),
        (lambda args, _: [args.cents, "main"], "ok", ([], [], [[100, "main"]])),
        (lambda args, _: [args.cents], "ok", ([], [[100]], [[700, "own"]])),
    ],
)
def test_call_names_another_effect_only_if_it_replaces_the_id(
    undo_args: Any, result: Any, overlaps: Any
) -> None:
    undoable(Accounts.charge, undo="refund", undo_args=undo_args, **STATED)
    check_overlaps(build_undo(result=result), *overlaps)


BY_ACCOUNT = {"acts_on": ["accounts/{account}"]}


@pytest.mark.parametrize(
    ("options", "result", "unrelated", "related"),
    [
        (BY_ACCOUNT, "p1", [["bob", "p1"]], [["ada", "p2"]]),
        (BY_ACCOUNT | {"undo": "refund"}, "p1", [["bob", "p2"]], [["ada", "p2"]]),
        (
            BY_ACCOUNT | {"effect_id": lambda _, paid: f"pay/{paid}"},
            41,
            [["ada", 42]],
            [["ada", 41, "own"], ["ada"]],
        ),
        ({"effect_id": lambda args, _: f"of/{args.account}"}, "p1", [["bob", "p1"]], [["ada", "p2"]]),
        ({"effect_id": lambda *_: None}, "p1", [], [["bob", "p2"]]),
        ({"effect_id": lambda args, _: f"of/{args.cents}"}, 700, [], [["ada", 100]]),
    ],
)
def test_declaration_decides_which_effect_a_call_names(
    options: Any, result: Any, unrelated: Any, related: Any
) -> None:
    undoable(Accounts.charge, undo_args=pass_both, **STATED, **{"undo": Accounts.refund} | options)
    check_overlaps(build_undo(result=result), unrelated, [], related)


def test_call_is_not_ruled_out_by_the_id_of_a_missing_result() -> None:
    undoable(
        Accounts.charge,
        undo="refund",
        undo_args=pass_result,
        effect_id=lambda _, paid: f"pay/{paid}",
        **STATED,
    )
    (declaration,) = find_compensated_tools(None, "refund").values()
    assert StepUndo(declaration, REQUEST, None).compare(make_call("p1", 100)) is Overlap.POSSIBLE


def test_call_matches_only_on_the_queue_of_the_step_if_that_is_known() -> None:
    Accounts().declare()
    matched = [matches(make_call("ada", 700), queue=queue) for queue in ("bank", "other", None)]
    assert matched == [True, False, True]


def test_step_without_a_readable_request_or_a_needed_result_matches_no_call() -> None:
    Accounts().declare(**BY_RESULT)
    assert not matches(make_call("PAY-1"), request="encrypted")
    assert not matches(make_call(None), result=None)


def test_worker_matches_a_named_undo_by_its_registered_parameters() -> None:
    undoable(Accounts.charge, undo="refund", **STATED)
    (tool,) = build_undoable_tools(Accounts().activities)
    assert matches(make_call("ada", 700, "rollback"), registered=tool)
    assert matches(make_call("ada", 700), registered=tool)
    assert not matches(make_call("ada", 700, "own"), registered=tool)


@pytest.mark.parametrize(("options", "exact"), [({}, ["ada", 700]), (BY_RESULT, ["PAY-1"])])
def test_remote_call_matches_only_with_the_target_and_arguments_of_the_undo(options: Any, exact: Any) -> None:
    undoable_remote("charge", undo="refund", parameters=["account", "cents"], **STATED, **options)
    calls = [
        make_call(*exact),
        make_call(*exact, target="other"),
        make_call(*exact[:-1]),
        make_call(*exact, 1),
    ]
    undo = build_undo(REQUEST | {"remote_target": "bank"})
    assert [call for call in calls if undo.matches(call, None)] == calls[:1]
    assert [call for call in calls if undo.matches(call, None, allow_further=True)] == calls[::3]


def test_activity_and_nexus_operation_of_one_name_compensate_different_tools() -> None:
    Accounts().declare()
    undoable_remote("charge", undo="refund", service="Bank", **STATED)
    calls = [(None, "refund"), ("Bank", "refund"), ("Shop", "refund"), (None, "charge")]
    found = [list(find_compensated_tools(*call)) for call in calls]
    assert found == [["activity.charge"], ["remote.bank.charge"], [], []]


@pytest.mark.parametrize(("undo", "named"), [(Accounts.refund, REQUEST), ("refund", {})])
def test_arguments_are_named_only_by_a_declared_signature(undo: Any, named: Any) -> None:
    undoable(Accounts.charge, undo=undo, **STATED)
    (declaration,) = find_compensated_tools(None, "refund").values()
    assert name_arguments(make_call("ada", 700), declaration) == named


def _refund_with_key(payment: str) -> str:
    return rescind.idempotency_key()


def _refund_by_stored_key(payment: Any) -> str:
    return payment.idempotency_key


def test_attribute_named_like_the_key_does_not_make_a_compensation_safe_to_repeat() -> None:
    decorated = functools.wraps(_refund_with_key)(lambda _: "wrapped")
    functions = (_refund_with_key, decorated, _refund_by_stored_key)
    assert [may_call_idempotency_key(function) for function in functions] == [True, True, False]
