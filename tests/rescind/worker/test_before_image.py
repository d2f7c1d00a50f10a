"""What a tool remembers of the world before it acts: whatever model a provider's client has for it."""

import asyncio
from decimal import Decimal
from unittest.mock import AsyncMock

import pytest
from pydantic import BaseModel, ConfigDict, Field, JsonValue, computed_field

from rescind import Call, Receipt, Request, Result
from rescind._core.worker.coordination._isolation import store_before_image
from rescind._core.worker.runtime._attempt import AttemptContext, remember, remembered, set_current_attempt
from tests.rescind.worker.provider import declare


class Line(BaseModel):
    """A line of an order."""

    model_config = ConfigDict(extra="forbid")

    net: Decimal = Field(alias="netPrice")

    @computed_field
    def gross(self) -> Decimal:
        """With the tax."""
        return self.net * 2


class Order(BaseModel):
    """An order as an API has it."""

    order_id: int = Field(alias="orderId")
    tags: frozenset[str]
    lines: list[Line]


async def test_before_image_with_aliases_and_computed_fields_round_trips() -> None:
    """The call, its lookup and its undo get back what was remembered."""
    stored: list[JsonValue] = []

    async def store(before: JsonValue) -> JsonValue:
        stored.append(before)
        return before

    set_current_attempt(AttemptContext(None, store, 0, asyncio.get_running_loop()))
    order = Order(orderId=1, tags=frozenset({"a", "b"}), lines=[Line(netPrice=Decimal("1.50"))])
    assert await remember(order) == order
    assert remembered(Order) == order
    call = Call[Request](request=Request(), key="k", undo_key="u")
    assert Receipt[Request, Result](call=call, before=stored[0], result=Result()).before_as(Order) == order


def set_kind(kind: str = "gift") -> JsonValue:
    return {"was": {"kind": "usual"}, "left": {"kind": kind}}


async def name_record(before, order="7", kind="gift", reads=("order", "kind"), **options) -> set[str]:
    """Return the resources that the ledger gets with a before-image."""
    store, request = AsyncMock(), {"order": order, "kind": kind}
    await store_before_image(
        store, None, 1, before, tool=declare("tool", **options), request=request, reads=reads
    )
    return set(store.remember.call_args.kwargs["resources"])


@pytest.mark.parametrize(
    ("before", "options", "is_named"),
    [
        pytest.param(set_kind(), {}, True, id="SetFields"),
        pytest.param({"rows": [set_kind()]}, {}, True, id="SetFields within another model"),
        pytest.param({"was": {"a": 1}, "left": {"b": 1}}, {}, False, id="a model that only resembles it"),
        pytest.param(set_kind(), {"acts_on": True}, False, id="the resource is declared"),
        pytest.param(set_kind(), {"detect_conflicts": False}, False, id="the calls are independent"),
    ],
)
async def test_record_is_inferred_only_for_set_fields_without_a_declaration(
    before, options, is_named
) -> None:
    assert bool(await name_record(before, **options)) is is_named


async def test_record_is_named_by_hashes_that_ignore_the_written_value() -> None:
    names = await name_record(set_kind())
    assert names == await name_record(set_kind("urgent"), kind="urgent")
    assert not names & await name_record(set_kind(), order="8")
    assert "order" not in str(names)


async def test_equal_requests_share_a_name_whatever_the_tool_has_read() -> None:
    before = {"was": {"seats": 1}, "left": {"seats": 2}}
    assert await name_record(before, reads=["order"]) & await name_record(before)
