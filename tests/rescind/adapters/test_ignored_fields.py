"""A field that an activity would ignore is reported at any depth, and one that it reads is not."""

import json
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, TypedDict

import pydantic
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, Field, RootModel, create_model, model_validator
from pydantic.alias_generators import to_camel
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.converter import (
    CompositePayloadConverter,
    JSONPlainPayloadConverter,
    JSONTypeConverter,
    PayloadConverter,
)
from temporalio.testing import ActivityEnvironment

from rescind import Request
from rescind.parsing._ignored_fields import find_ignored_fields
from tests.rescind.adapters.test_argument_checks import Opaque, Parcel, check_plan, define_request


@dataclass
class Payment:
    """Its ID differs each time that it is decoded."""

    amount: int
    currency: str = "eur"
    id: str = field(default_factory=lambda: uuid.uuid4().hex)


class PaymentDict(TypedDict):
    """Temporal's converter passes its unknown keys on."""

    amount: int
    currency: NotRequired[str]


class PaymentModel(BaseModel):
    """Pydantic ignores unknown keys by default."""

    kind: Literal["card"] = "card"
    amount: int
    currency: str = "eur"


class Transfer(BaseModel):
    """A second member of a union, which nests itself."""

    kind: Literal["transfer"]
    iban: str = ""
    then: Transfer | None = None


class Open(PaymentModel, extra="allow"):
    """Keeps unknown keys."""


class Aliased(BaseModel, alias_generator=to_camel):
    """Each field has another kind of alias."""

    amount: int = Field(0, validation_alias=AliasChoices("amount", "cents"))
    city: str = Field("", validation_alias=AliasPath("address", "city"))
    payee_name: str = ""


class ByName(Aliased, populate_by_name=True):
    """Also takes the fields' own names."""


class Legacy(PaymentModel):
    """Reads an older name without removing it."""

    @model_validator(mode="before")
    @classmethod
    def _rename(cls, data: Any) -> Any:
        return {"currency": data.get("ccy", "eur"), **data}


class Box[T](BaseModel):
    """A generic model."""

    item: T


class Row(NamedTuple):
    """JSON has it as a list."""

    payment: Payment


@pydantic.dataclasses.dataclass
class Checked:
    """A dataclass of Pydantic."""

    amount: int


TYPO = {"amount": 1, "curency": "usd"}
CONVERTERS = [PayloadConverter.default, pydantic_data_converter.payload_converter]


def list_warnings(hint: Any, value: Any, code: str = "unknown_field") -> list[str]:
    checked = check_plan(hint, json.dumps(value))
    assert checked.problems == []
    places = (each.place for each in checked.warnings if each.fault == code)
    return [place.removeprefix("/steps/1/on_failure/0/arguments/") for place in places]


def list_ignored(hint: Any, value: Any, converter: PayloadConverter) -> list[str]:
    worker = ActivityEnvironment()
    worker.payload_converter = converter
    ignored = worker.run(find_ignored_fields, define_request(hint), {"it": value})
    return ["/".join(map(str, each.path)) for each in ignored]


@pytest.mark.filterwarnings("ignore:.*(pydantic_data_converter|parse_obj)")
@pytest.mark.parametrize(
    ("hint", "value", "places"),
    [
        *((hint, TYPO, ["it/curency"]) for hint in (Payment, PaymentDict, PaymentModel, Checked, Legacy)),
        *(
            (hint, TYPO, ["it/curency"])
            for hint in (Payment | None, Transfer | PaymentModel, RootModel[Payment])
        ),
        *(
            (hint, [TYPO], ["it/0/curency"])
            for hint in (list[Payment], Sequence[Payment], tuple[Payment, ...])
        ),
        *((hint, {"item": TYPO}, ["it/item/curency"]) for hint in (Mapping[str, Payment], Box[Payment])),
        (list[Payment], [{"amount": 1}] * 50 + [TYPO] * 2, ["it/50/curency", "it/51/curency"]),
        (tuple[dict[str, Any], Payment], [TYPO, TYPO], ["it/1/curency"]),
        (Transfer, {"kind": "transfer", "then": {"kind": "transfer", "ibn": "x"}}, ["it/then/ibn"]),
        (Transfer | PaymentModel, {"amount": 1, "iban": "x"}, ["it/iban"]),
        (Aliased, {"payee_name": "Ada"}, ["it/payee_name"]),
        *((hint, TYPO, []) for hint in (Open, Any, Opaque, dict[str, Any], dict[str, Any] | Payment)),
        (Payment, {"amount": 1, "currency": "eur"}, []),
        (Aliased, {"cents": 0, "address": {"city": "Rome"}, "payeeName": "Ada"}, []),
        (ByName, {"payee_name": "Ada"}, []),
        *((Legacy, {"amount": 1, "ccy": code}, []) for code in ("usd", "eur")),
        (Transfer | PaymentModel, {"kind": "transfer", "iban": ""}, []),
    ],
)
def test_only_an_ignored_field_is_reported(hint: Any, value: Any, places: list[str]) -> None:
    assert list_warnings(hint, value) == places
    for converter in CONVERTERS:
        assert list_ignored(hint, value, converter) == places


@pytest.mark.parametrize(
    ("hint", "value", "places"),
    [
        (Payment, {"amount": 1, "curency": {"$join": ["u", "sd"]}}, ["it/curency"]),
        (Payment, {"$ref": "a.value", "otherwise": TYPO}, ["it/curency"]),
        (Payment, {"$literal": TYPO}, ["it/curency"]),
        (Payment, TYPO | {"id": {"$join": ["a"]}}, ["it/curency"]),
        (Parcel, TYPO, ["it/curency"]),
        (Row, [TYPO], ["it/0/curency"]),
        (
            Annotated[Transfer | PaymentModel, Field(discriminator="kind")],
            TYPO | {"kind": "card"},
            ["it/curency"],
        ),
        (Legacy, {"amount": 1, "ccy": "usd", "currency": {"$join": ["u", "sd"]}}, []),
        (Aliased, {"cents": 1, "payeeName": {"$join": ["Ada"]}}, []),
    ],
)
def test_preview_reports_a_field_beside_values_that_it_cannot_know(
    hint: Any, value: Any, places: list[str]
) -> None:
    assert list_warnings(hint, value) == places


def test_key_that_only_the_workers_converter_reads_is_not_reported() -> None:
    class ReadsOldName(JSONTypeConverter):
        def to_typed_value(self, hint: Any, value: Any) -> Any:
            return Payment(value["amount"], value.get("ccy", "eur")) if hint is Payment else self.Unhandled

    converter = CompositePayloadConverter(JSONPlainPayloadConverter(custom_type_converters=[ReadsOldName()]))
    assert list_ignored(list[Payment], [{"amount": 1, "ccy": "eur", "note": ""}], converter) == ["it/0/note"]


@pytest.mark.parametrize("count", [8, 500])
@pytest.mark.parametrize("shape", ["map", "distinct keys", "nested lists"])
def test_search_decodes_little_of_a_large_argument(shape: str, count: int) -> None:
    decoded: list[object] = []

    @dataclass
    class Line:
        amount: int

        def __post_init__(self) -> None:
            decoded.append(self)

    line = {"amount": 1, "label": "x"}
    hint, value = {
        "map": (dict[str, Line], {f"sku{n}": line for n in range(count)}),
        "distinct keys": (dict[str, Line], {f"sku{n}": {"amount": 1, f"x{n}": 1} for n in range(count)}),
        "nested lists": (list[list[list[Line]]], [[[line] * 10] * 10] * min(count, 10)),
    }[shape]
    assert len(list_ignored(hint, value, PayloadConverter.default)) >= 8
    assert len(decoded) <= 700


def test_model_in_a_tools_request_is_checked_too() -> None:
    request = create_model("Pay", __base__=Request, payment=PaymentModel)
    assert [each.path for each in find_ignored_fields(request, {"payment": TYPO})] == [("payment", "curency")]


def test_forbidden_field_is_an_error_and_no_warning() -> None:
    checked = check_plan(create_model("Closed", __config__={"extra": "forbid"}, amount=int), json.dumps(TYPO))
    assert len(checked.problems) == 1
    assert not [each for each in checked.warnings if each.fault == "unknown_field"]


@pytest.mark.parametrize(
    ("hint", "value", "places"),
    [
        *((hint, None, ["it"]) for hint in (int, int | str, Payment, list[int])),
        (int, {"$ref": "a.value", "otherwise": None}, ["it"]),
        (Parcel, {"amount": None, "label": None}, ["it/amount"]),
        *((hint, None, []) for hint in (int | None, Any, Opaque | None, Literal["a"] | None)),
    ],
)
def test_preview_warns_of_an_empty_value_that_takes_no_none(hint: Any, value: Any, places: list[str]) -> None:
    assert list_warnings(hint, value, "bad_arguments") == places
