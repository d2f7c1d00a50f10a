"""A request knows the defaults of its activity, so that stating one does not make another call."""

from datetime import date
from decimal import Decimal
from enum import Enum

import pytest
from temporalio import activity

from rescind import undoable
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind.parsing._request_defaults import fill_defaults

type Text = str


class Currency(Enum):
    """Not a `StrEnum`."""

    EUR = "EUR"
    USD = "USD"


@pytest.mark.parametrize(
    ("kind", "default", "stated", "other"),
    [
        (Text, "EUR", "EUR", "USD"),
        (Currency, Currency.EUR, "EUR", "USD"),
        (Decimal, Decimal(0), "0", "1"),
        (date, date(2027, 1, 1), "2027-01-01", "2027-01-02"),
    ],
)
def test_stated_default_makes_an_equal_request(kind, default, stated, other, request):
    @activity.defn(name="charge_with_default")
    async def charge(cents: int, option: kind = default) -> None: ...

    @activity.defn(name="refund_with_default")
    async def refund(cents: int) -> None: ...

    request.addfinalizer(lambda: UNDOABLE_ACTIVITIES.pop("charge_with_default"))
    tool = undoable(charge, undo=refund, idempotent=True, undo_idempotent=True, creates=True)
    omitted, equal, changed = (
        fill_defaults(tool.request_type, {"cents": 42} | option)
        for option in ({}, {"option": stated}, {"option": other})
    )
    assert omitted == equal != changed
