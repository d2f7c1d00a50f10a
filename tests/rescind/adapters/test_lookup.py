"""What the value of an application's lookup proves, before the call and after it."""

import functools
from contextlib import nullcontext
from typing import Any

import pytest
from temporalio import activity

from rescind import Absent, Applied, Call, ToolRefused, Unknown, idempotency_key, undoable, undoable_remote
from rescind._core.adapters._activity_adapter import get_adapter
from rescind._core.adapters._lookup import (
    Baseline,
    Observation,
    contradict_baseline,
    dump_baseline,
    parse_baseline,
)
from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from tests.rescind.adapters.steps.bank import Bank
from tests.rescind.adapters.steps.conftest import isolated_declarations  # noqa: F401  (an autouse fixture)


def declare(lookup: Any, *, lookup_by_key: bool = False) -> tuple[Any, Call[Any]]:
    tool = undoable(
        Bank.charge,
        undo=lambda: None,
        lookup=lookup,
        idempotent=False,
        lookup_by_key=lookup_by_key,
        creates=True,
    )
    return tool, Call[tool.request_type](
        request=tool.request_type(customer="ada"), key="rsc-1", undo_key="rsc-2"
    )


@pytest.mark.parametrize(
    ("values", "baseline", "result_type", "is_partial"),
    [
        ([None, Absent()], "absent", Absent, False),
        ([Unknown(why="down")], "unavailable", Unknown, False),
        ([False, 0, 0.0, "", [], {}], "empty", Unknown, False),
        (["pay-1", Applied(result="pay-1")], "found", Applied, False),
        ([Applied(result="pay-1", partial=True)], "found", Applied, True),
    ],
)
def test_only_none_proves_absence_and_an_empty_value_proves_nothing(
    values: list[Any], baseline: str, result_type: type, is_partial: bool
) -> None:
    remaining = iter(values)
    tool, call = declare(lambda: next(remaining))
    for value in values:
        before, result = Observation(value).to_baseline(), tool.lookup(call)
        assert (before.lookup, isinstance(result, result_type)) == (baseline, True), value
        assert bool(before.is_partial) == getattr(result, "partial", False) == is_partial
        assert baseline != "found" or result.result.value == "pay-1"


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ({"result": "p1", "partial": True, "why": None}, ("p1", True)),
        ({"result": "p1", "partial": False, "why": None}, ("p1", False)),
        ({"why": "the search is down"}, Unknown),
        ({"result": "p1", "partial": True}, Unknown),
        (own := {"result": "ok", "partial": False}, (own, False)),
        (own := {"result": "ok", "partial": True, "why": None, "id": 7}, (own, False)),
    ],
)
async def test_remote_lookup_is_wrapped_only_with_exactly_the_wrappers_fields(
    value: Any, expected: Any
) -> None:
    async def invoke(*_: Any) -> Any:
        return value

    undoable_remote("pay", undo="refund", lookup="find", creates=True, idempotent=True, undo_idempotent=True)
    tool = REMOTE_DECLARATIONS["remote.pay"].build_tool(invoke)
    found = await tool.lookup(Call[tool.request_type](request=tool.request_type(), key="1", undo_key="2"))
    assert ((found.result.value, found.partial) if isinstance(found, Applied) else type(found)) == expected


def test_baselines_are_equal_only_for_equal_effects() -> None:
    first, wrapped, other = (Observation(value).to_baseline() for value in ("a", Applied(result="a"), "b"))
    assert first == wrapped != other
    assert (parse_baseline(dump_baseline(first)), parse_baseline({"own": "image"})) == (first, None)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("absent", "contradicted"),
        ("found", "contradicted"),
        ("unavailable", "unavailable"),
        (None, "unavailable"),
    ],
)
def test_definite_failure_contradicts_only_a_baseline_that_was_read(before: Any, after: str) -> None:
    stored = before and dump_baseline(Baseline(lookup=before))
    assert parse_baseline(contradict_baseline(stored)).lookup == after


@pytest.mark.parametrize("by_key", [True, False])
@pytest.mark.parametrize("reads_key", [True, False])
def test_lookup_is_keyed_as_declared_whether_or_not_it_reads_the_key(by_key: bool, reads_key: bool) -> None:
    tool, _ = declare(Bank().find_by_key if reads_key else Bank().find_latest, lookup_by_key=by_key)
    assert get_adapter(tool).lookup.is_keyed is by_key


def test_lookup_receives_the_arguments_and_the_key_of_the_call() -> None:
    tool, call = declare(lambda customer: f"{customer} {idempotency_key()}")
    assert tool.lookup(call).result.value == "ada rsc-1"


class Payments:
    """An activity with two arguments, and lookups of each shape."""

    @staticmethod
    @activity.defn(name="charge_for_order")
    async def charge(customer: str, order: str) -> str:
        return f"{customer}-{order}"

    def find(self, order: str) -> None: ...


def supply_session(function: Any) -> Any:
    return functools.wraps(function)(lambda *args: function("session", *args))


@pytest.mark.parametrize("option", ["lookup", "state"])
@pytest.mark.parametrize(
    ("function", "is_refused"),
    [
        (lambda order: None, True),
        (lambda order, customer: None, True),
        (Payments().find, True),
        (lambda: None, False),
        (lambda customer: None, False),
        (lambda customer, order: None, False),
        (lambda who, what: None, True),
        (lambda order, customer, /: None, False),
        (lambda _who, order: None, False),
        (lambda *args: None, False),
        (functools.partial(lambda session, customer: None, "session"), False),
        (supply_session(lambda session, customer, order=None: None), False),
    ],
)
def test_parameter_that_would_receive_another_argument_is_refused(option, function, is_refused):
    options = {option: function} | ({"lookup_by_key": False, "lock": True} if option == "lookup" else {})
    with pytest.raises(ToolRefused, match="gets 'customer'") if is_refused else nullcontext():
        undoable(Payments.charge, undo=lambda: None, idempotent=True, acts_on=("orders/{order}",), **options)
