"""The result that an operator confirms must fit the activity's return type."""

from dataclasses import dataclass
from typing import Any, Literal
from uuid import uuid4

import pytest
from pydantic import create_model
from temporalio import activity

from rescind import Result, undoable
from rescind._core.protocol._operator_input import returns_nothing
from rescind._core.worker.lookup._result_fields import is_missing_value, list_result_fields


@dataclass
class Booking:
    """A result with a required field."""

    reference: str


def declare(returns):
    async def book(guest: str): ...

    async def cancel(guest: str) -> None: ...

    book.__annotations__["return"] = returns
    name = f"book_{uuid4().hex}"
    return undoable(
        activity.defn(name=name)(book),
        undo=activity.defn(name=f"un{name}")(cancel),
        idempotent=True,
        undo_idempotent=True,
        creates=True,
    )


def is_rejected(returns, supplied):
    tool = declare(returns)
    return is_missing_value(tool, tool.result_type.model_validate(supplied))


@pytest.mark.parametrize("returns", [Booking, str, list[str], dict, Literal["a", 1]])
@pytest.mark.parametrize("supplied", [{}, {"changed": True}, {"value": None}])
def test_result_without_a_value_is_rejected(returns, supplied):
    assert is_rejected(returns, supplied)


@pytest.mark.parametrize(
    ("returns", "supplied"),
    [
        (None, {}),
        (Any, {}),
        (Booking | None, {}),
        (dict, {"value": {}}),
        (int, 0),
        (Booking, {"reference": "b-1"}),
    ],
)
def test_result_of_the_return_type_is_accepted(returns, supplied):
    assert not is_rejected(returns, supplied)


@pytest.mark.parametrize("returns", [None, Any, Booking | None, str | None, int | str | None, dict])
def test_only_a_declared_none_needs_no_result(returns):
    assert returns_nothing(list_result_fields(declare(returns))) is (returns is None)


def test_form_asks_for_changed_only_if_it_is_the_authors_own_field():
    booked, edited = create_model("Booked", __base__=Result, room=int), create_model("Edited", changed=str)
    assert [field.name for field in list_result_fields(declare(booked))] == ["room"]
    assert [field.name for field in list_result_fields(declare(edited))] == ["changed"]
