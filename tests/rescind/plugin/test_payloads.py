"""How an application's own values travel beside sagas: as without the plugin, and as they did before."""

import pickle
from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum, StrEnum
from importlib import import_module
from ipaddress import IPv4Address, IPv6Network
from typing import Any, Literal, NamedTuple, TypedDict
from uuid import UUID

import pytest
from pydantic import BaseModel, ConfigDict, ValidationError
from pydantic_core import to_json
from temporalio.api.common.v1 import Payload
from temporalio.client import Client
from temporalio.contrib.pydantic import (
    PydanticJSONPlainPayloadConverter,
    PydanticPayloadConverter,
    ToJsonOptions,
    pydantic_data_converter,
)
from temporalio.converter import (
    CompositePayloadConverter,
    DataConverter,
    DefaultPayloadConverter,
    JSONPlainPayloadConverter,
    JSONTypeConverter,
    PayloadConverter,
)
from temporalio.plugin import SimplePlugin

from rescind import RescindPlugin
from rescind._core.plugin._payload_converter import with_pydantic_support
from rescind._core.protocol._payloads import FinalStepTable

OURS = with_pydantic_support(None).payload_converter
TEMPORALS = DataConverter.default.payload_converter
PYDANTICS = pydantic_data_converter.payload_converter


class Size(StrEnum):
    """An enum of text."""

    SMALL = "small"


class Colour(Enum):
    """An enum that Temporal's converter does not know."""

    RED = "red"


class Point(NamedTuple):
    """A named tuple."""

    x: int
    y: int


class Part(TypedDict):
    """A typed dict."""

    number: int


class Customer(BaseModel):
    """A model that takes dates from JSON only."""

    model_config = ConfigDict(strict=True)

    name: str
    since: date


class Loose(BaseModel):
    """A model without dates, whose fields all have a default."""

    kind: Literal["loose"] = "loose"
    note: str = ""


@dataclass
class Bill:
    """Cents, as an application declares them."""

    cents: int
    lines: list[int] = field(default_factory=list)


@dataclass
class Order:
    """What Temporal's converter can't read."""

    day: date
    customer: Customer | None
    sizes: set[Size]


CUSTOMER = Customer(name="Ada", since=date(2026, 1, 2))

LOOSE: list[tuple[Any, Any]] = [
    (12.5, int),
    ({"cents": 12.5, "lines": [1.5], "more": 1}, Bill),
    ({"a": 1.5}, dict[str, int]),
    ([1, 2], tuple[int, ...]),
    (1.5, int | float),
    ({"number": 2.5}, Part),
    ("2026-01-02T03:04:05+00:00", datetime),
    ("small", Size),
    (b"bytes", bytes),
    (None, Bill | None),
    ([b"in a list"], list[bytes]),
    ({"1": 2}, dict[int, int]),
]
"""Values that Temporal's converter reads, some of them otherwise than Pydantic's, or not by it at all."""

OWN: list[tuple[Any, Any]] = [
    (Order(date(2026, 1, 2), CUSTOMER, {Size.SMALL}), Order),
    ([CUSTOMER], list[Customer]),
    ({"a": CUSTOMER}, dict[str, Customer]),
    (CUSTOMER, Loose | Customer),
    ([CUSTOMER, Loose(note="x")], list[Loose | Customer]),
    (timedelta(minutes=5), timedelta),
    (Decimal("1.10"), Decimal),
    (Colour.RED, Colour),
    (Point(1, 2), Point),
    ([Point(1, 2)], Sequence[Point]),
    (OrderedDict(a=1), OrderedDict[str, int]),
    ({Size.SMALL}, frozenset[Size]),
    (UUID(int=1), UUID),
    (IPv4Address("10.0.0.1"), IPv4Address),
    ([IPv6Network("2001:db8::/32")], list[IPv6Network]),
    (datetime(2026, 1, 2, tzinfo=UTC), datetime),
]
"""Values that travelled as Pydantic writes them."""


@pytest.mark.parametrize(("value", "hint"), LOOSE, ids=lambda each: str(each)[:30])
def test_temporal_supported_value_converts_as_without_plugin(value: Any, hint: Any) -> None:
    """It is written and read as it is without the plugin."""
    payloads = OURS.to_payloads([value])
    assert payloads == TEMPORALS.to_payloads([value])
    assert repr(OURS.from_payloads(payloads, [hint])) == repr(TEMPORALS.from_payloads(payloads, [hint]))


@pytest.mark.parametrize("written_by", [OURS, PYDANTICS], ids=["today", "before"])
@pytest.mark.parametrize(("value", "hint"), OWN, ids=lambda each: str(each)[:30])
def test_value_serialized_by_pydantic_stays_readable(
    value: Any, hint: Any, written_by: PayloadConverter
) -> None:
    """It goes on being read, also from a history that was written before."""
    before = PYDANTICS.from_payloads(PYDANTICS.to_payloads([value]), [hint])
    read = OURS.from_payloads(written_by.to_payloads([value]), [hint])
    assert (read, type(read[0])) == (before, type(before[0]))


@pytest.mark.parametrize(
    ("value", "hint", "kind"),
    [
        ("text", Bill, TypeError),
        ({"name": 1}, Customer, ValidationError),
        ([{}], list[Customer], ValidationError),
    ],
)
def test_undecodable_value_raises_temporal_or_pydantic_error(
    value: Any, hint: Any, kind: type[Exception]
) -> None:
    """The error is Temporal's, as without the plugin; that of a model is Pydantic's, as a workflow may declare."""
    with pytest.raises(kind) as refused:
        OURS.from_payloads([Payload(metadata={"encoding": b"json/plain"}, data=to_json(value))], [hint])
    if kind is TypeError:
        with pytest.raises(TypeError) as without:
            TEMPORALS.from_payloads(TEMPORALS.to_payloads([value]), [hint])
        assert str(refused.value) == str(without.value)


def test_unserializable_value_raises_temporal_type_error() -> None:
    """The error is Temporal's."""
    with pytest.raises(TypeError, match="Object of type function is not JSON serializable"):
        OURS.to_payloads([with_pydantic_support])


class _Address(JSONTypeConverter):
    def to_typed_value(self, hint: type, value: Any) -> Any:
        return IPv4Address(value) if hint is IPv4Address else JSONTypeConverter.Unhandled


class Shouting(CompositePayloadConverter):
    """An application's own converter, which knows nothing of Pydantic."""

    def __init__(self) -> None:
        parts = DefaultPayloadConverter.default_encoding_payload_converters
        own = JSONPlainPayloadConverter(custom_type_converters=[_Address()])
        super().__init__(*(own if each.encoding == "json/plain" else each for each in parts))


class Frugal(CompositePayloadConverter):
    """One that reads models as JSON, and is none of Temporal's classes for it; agent frameworks have such."""

    def __init__(self) -> None:
        parts = DefaultPayloadConverter.default_encoding_payload_converters
        own = PydanticJSONPlainPayloadConverter(ToJsonOptions(exclude_unset=True))
        super().__init__(*(own if each.encoding == "json/plain" else each for each in parts))


def test_converter_without_model_support_is_extended() -> None:
    """It goes on reading all that is the application's; Rescind's own models travel beside it."""
    chosen = with_pydantic_support(DataConverter(payload_converter_class=Shouting))
    again = pickle.loads(pickle.dumps(chosen.payload_converter_class))
    assert again is chosen.payload_converter_class
    for converter in (chosen.payload_converter, again()):
        payloads = converter.to_payloads(["10.0.0.1", FinalStepTable(["a"])])
        assert converter.from_payloads(payloads, [IPv4Address, FinalStepTable]) == [
            IPv4Address("10.0.0.1"),
            FinalStepTable(["a"]),
        ]
    assert chosen.payload_converter.from_payloads(payloads[:1], [IPv4Address]) == [IPv4Address("10.0.0.1")]


def test_converter_with_model_support_is_unchanged() -> None:
    """It is kept as it is."""
    for kind in (Frugal, PydanticPayloadConverter, type("Subclass", (PydanticPayloadConverter,), {})):
        own = DataConverter(payload_converter_class=kind)
        assert with_pydantic_support(own) is own


def _only_on_temporals(converter: DataConverter | None) -> DataConverter:
    if converter and converter.payload_converter_class not in (DefaultPayloadConverter, Frugal):
        raise ValueError("another plugin has changed the payload converter")
    return DataConverter(payload_converter_class=Frugal)


@pytest.mark.parametrize(
    ("other", "kept"),
    [
        (lambda: SimplePlugin("picky", data_converter=_only_on_temporals), "Frugal"),
        pytest.param(
            lambda: import_module("pydantic_ai.durable_exec.temporal").PydanticAIPlugin(),
            "PydanticAIPayloadConverter",
            marks=pytest.mark.ci,
        ),
        (lambda: SimplePlugin("fixed", data_converter=pydantic_data_converter), "PydanticPayloadConverter"),
        (lambda: SimplePlugin("none"), "MixedPayloadConverter"),
    ],
    ids=["picky", "pydantic-ai", "fixed", "none"],
)
@pytest.mark.parametrize("is_first", [True, False], ids=["before", "after"])
async def test_other_plugins_converter_is_kept_in_either_order(
    stack_environment: dict[str, str], other: Callable[[], Any], kept: str, is_first: bool
) -> None:
    """Both orders work, and the other's converter is the client's."""
    plugins = [RescindPlugin(ledger="postgresql://nobody@127.0.0.1:1/none", sweeping=None), other()]
    client = await Client.connect(
        stack_environment["TEMPORAL_ADDRESS"], plugins=plugins if is_first else plugins[::-1]
    )
    assert client.data_converter.payload_converter_class.__name__ == kept
