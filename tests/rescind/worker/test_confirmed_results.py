"""The result that an operator confirms must fit the activity's return type."""

from dataclasses import dataclass
from typing import Any
from uuid import uuid4

import pytest
from pydantic import ValidationError
from temporalio import activity

from rescind import undoable
from rescind._core.worker._result_fields import parse_confirmed_result


@dataclass
class Booking:
    """A result with a required field."""

    reference: str


def declare(returns):
    async def book(guest: str): ...

    async def cancel(guest: str) -> None: ...

    book.__annotations__["return"] = returns
    name = f"book_{uuid4().hex}"
    return undoable(activity.defn(name=name)(book), undo=activity.defn(name=f"un{name}")(cancel))


@pytest.mark.parametrize("returns", [Booking, str, int])
@pytest.mark.parametrize("supplied", [{}, {"changed": True}, {"value": None}])
def test_result_without_a_value_is_rejected(returns, supplied):
    with pytest.raises(ValidationError):
        parse_confirmed_result(declare(returns), supplied)


@pytest.mark.parametrize(
    ("returns", "supplied", "value"),
    [
        (None, {}, None),
        (Any, {}, None),
        (Booking | None, {}, None),
        (dict, {}, {}),
        (Booking, {"reference": "b-1"}, {"reference": "b-1"}),
        (Booking, {"value": {"reference": "b-1"}}, {"reference": "b-1"}),
    ],
)
def test_result_of_the_return_type_is_accepted(returns, supplied, value):
    assert parse_confirmed_result(declare(returns), supplied).value == value
