"""A call is a step's compensation only if it has the target and every argument that the step's undo passes."""

from typing import Any

import pytest

from rescind import undoable, undoable_remote
from rescind._core.adapters._compensation_calls import (
    CompensationCall,
    find_compensated_tools,
    is_compensation_of,
    name_arguments,
)
from rescind._core.adapters._undoable import build_undoable_tools
from tests.rescind.adapters.steps.accounts import Accounts
from tests.rescind.adapters.steps.conftest import isolated_declarations  # noqa: F401  (an autouse fixture)

REQUEST = {"account": "ada", "cents": 700}
BY_RESULT = {"undo_args": lambda _, payment: [payment.upper()]}


def make_call(*arguments: Any, target: str = "bank") -> CompensationCall:
    return CompensationCall(name="refund", service=None, target=target, arguments=list(arguments))


def matches(
    call: CompensationCall, request: Any = REQUEST, result: Any = "pay-1", queue: Any = "bank", **options: Any
) -> bool:
    (declaration,) = find_compensated_tools(None, "refund").values()
    return is_compensation_of(call, declaration, request, {"value": result}, queue, **options)


@pytest.mark.parametrize(
    ("options", "exact", "others"),
    [
        (
            {"undo": Accounts.refund},
            [["ada", 700], ["ada", 700, "rollback"]],
            [[], ["ada"], ["bob", 700], ["ada", 100], ["ada", 700, "own"], ["ada", 700, "rollback", 1]],
        ),
        (
            {"undo": Accounts.refund} | BY_RESULT,
            [["PAY-1"], ["PAY-1", None]],
            [["PAY-2"], ["PAY-1", 100], ["ada", 700]],
        ),
        ({"undo": "refund"}, [["ada", 700]], [[], ["ada"], ["ada", 100], ["ada", 700, "own"]]),
        ({"undo": "refund"} | BY_RESULT, [["PAY-1"]], [["ada", 700]]),
    ],
    ids=["by parameter name", "by result", "named undo", "named undo by result"],
)
def test_call_matches_only_with_the_arguments_of_the_undo(options: Any, exact: Any, others: Any) -> None:
    undoable(Accounts.charge, **options)
    assert [arguments for arguments in exact + others if matches(make_call(*arguments))] == exact


def test_call_matches_only_on_the_queue_of_the_step_if_that_is_known() -> None:
    Accounts().declare()
    assert [matches(make_call("ada", 700), queue=queue) for queue in ("bank", "other", None)] == [
        True,
        False,
        True,
    ]


def test_step_without_a_readable_request_or_a_needed_result_matches_no_call() -> None:
    Accounts().declare(**BY_RESULT)
    assert not matches(make_call("PAY-1"), request="encrypted")
    assert not matches(make_call(None), result=None)


def test_worker_matches_a_named_undo_by_its_registered_parameters() -> None:
    undoable(Accounts.charge, undo="refund")
    (tool,) = build_undoable_tools(Accounts().activities)
    assert matches(make_call("ada", 700, "rollback"), registered=tool)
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
    assert [matches(call, REQUEST | {"remote_target": "bank"}) for call in calls] == [
        True,
        False,
        False,
        False,
    ]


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
