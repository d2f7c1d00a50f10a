"""A call is a step's compensation only if it has the target and every argument that the step's undo passes."""

from dataclasses import dataclass
from typing import Any

import pytest
from pydantic import BaseModel

from rescind import undoable, undoable_remote
from rescind._core.adapters._compensation_calls import (
    CompensationCall,
    StepUndo,
    find_compensated_tools,
    name_arguments,
)
from rescind._core.adapters._undoable import build_undoable_tools
from tests.rescind.adapters.steps.accounts import Accounts
from tests.rescind.adapters.steps.conftest import isolated_declarations  # noqa: F401  (an autouse fixture)

REQUEST = {"account": "ada", "cents": 700}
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
    undoable(Accounts.charge, **options)
    calls, undo = [make_call(*arguments) for arguments in exact + further + others], build_undo()
    assert [call.arguments for call in calls if undo.matches(call, "bank")] == exact
    assert [
        call.arguments for call in calls if undo.matches(call, "bank", allow_further=True)
    ] == exact + further


@pytest.mark.parametrize(
    ("undo_args", "result", "unrelated", "related"),
    [
        (
            lambda _, paid: [paid],
            "pay-1",
            [["pay-2"], ["pay-2", 700]],
            [["pay-1", 100], [None, 100], ["ada"], []],
        ),
        (lambda _, paid: [paid], 41, [[42]], [[41, 100], ["41"]]),
        (lambda _, paid: [paid], None, [], [["pay-2"]]),
        (lambda _, paid: [f"/{paid}"], "pay-1", [["/pay-2"]], [["/pay-1", 100]]),
        (lambda args, paid: [args.account, paid], "pay-1", [["ada", "pay-2"]], [["bob", "pay-1"]]),
        (lambda args, net: [args.account, net], "6.80", [["bob", "1.00"]], [["ada", "1.00"]]),
        (
            lambda _, paid: [paid],
            {"id": "a", "net": 680},
            [[{"id": "b", "net": 1}]],
            [[{"id": "a", "net": 1}]],
        ),
        (lambda _, paid: [paid], {"id": "a", "cents": 700}, [[{"id": "b", "cents": 700}]], []),
        (lambda _, seats: [seats], ["1a", "1b"], [[["2a"]]], [[["2a", "1b"]], [[]]]),
        (lambda _, paid: [_Refund(paid)], 41, [[{"payment": 42, "reason": "own"}]], [[{"payment": 41}]]),
        (lambda args, _: [args.account, args.cents], "ok", [["bob", 100]], [["ada", 100], ["bob", 700]]),
        (lambda args, _: [args.cents, "rollback"], "ok", [], [[100, "own"]]),
    ],
)
def test_call_names_another_effect_only_if_it_cannot_be_a_partial_undo(
    undo_args: Any, result: Any, unrelated: Any, related: Any
) -> None:
    undoable(Accounts.charge, undo="refund", undo_args=undo_args)
    calls, undo = [make_call(*arguments) for arguments in unrelated + related], build_undo(result=result)
    assert [
        call.arguments for call in calls if undo.is_for_other_effect(call.digest_arguments())
    ] == unrelated


def test_declared_effect_id_tells_a_number_from_an_amount() -> None:
    undoable(
        Accounts.charge, undo="refund", undo_args=lambda _, paid: [paid], effect_id=lambda _, paid: paid["id"]
    )
    calls, undo = [{"id": 42, "net": 680}, {"id": 41, "net": 1}], build_undo(result={"id": 41, "net": 680})
    assert [undo.is_for_other_effect(make_call(call).digest_arguments()) for call in calls] == [True, False]


def test_call_matches_only_on_the_queue_of_the_step_if_that_is_known() -> None:
    Accounts().declare()
    matched = [matches(make_call("ada", 700), queue=queue) for queue in ("bank", "other", None)]
    assert matched == [True, False, True]


def test_step_without_a_readable_request_or_a_needed_result_matches_no_call() -> None:
    Accounts().declare(**BY_RESULT)
    assert not matches(make_call("PAY-1"), request="encrypted")
    assert not matches(make_call(None), result=None)


def test_worker_matches_a_named_undo_by_its_registered_parameters() -> None:
    undoable(Accounts.charge, undo="refund")
    (tool,) = build_undoable_tools(Accounts().activities)
    assert matches(make_call("ada", 700, "rollback"), registered=tool)
    assert matches(make_call("ada", 700), registered=tool)
    assert not matches(make_call("ada", 700, "own"), registered=tool)


@pytest.mark.parametrize(("options", "exact"), [({}, ["ada", 700]), (BY_RESULT, ["PAY-1"])])
def test_remote_call_matches_only_with_the_target_and_arguments_of_the_undo(options: Any, exact: Any) -> None:
    undoable_remote("charge", undo="refund", idempotent=True, parameters=["account", "cents"], **options)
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
    undoable_remote("charge", undo="refund", idempotent=True, service="Bank")
    calls = [(None, "refund"), ("Bank", "refund"), ("Shop", "refund"), (None, "charge")]
    found = [list(find_compensated_tools(*call)) for call in calls]
    assert found == [["activity.charge"], ["remote.bank.charge"], [], []]


@pytest.mark.parametrize(("undo", "named"), [(Accounts.refund, REQUEST), ("refund", {})])
def test_arguments_are_named_only_by_a_declared_signature(undo: Any, named: Any) -> None:
    undoable(Accounts.charge, undo=undo)
    (declaration,) = find_compensated_tools(None, "refund").values()
    assert name_arguments(make_call("ada", 700), declaration) == named
