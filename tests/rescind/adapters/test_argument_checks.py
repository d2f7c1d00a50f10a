"""An activity's arguments are checked when they come from a plan, an agent or MCP."""

import functools
import json
from dataclasses import dataclass, make_dataclass
from datetime import date
from decimal import Decimal
from enum import IntEnum
from typing import Annotated, Any, Literal, NamedTuple, NewType, NotRequired, TypedDict

import pytest
from pydantic import BaseModel, BeforeValidator, Field, StrictInt, ValidationError, create_model
from temporalio import activity
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.testing import ActivityEnvironment

from rescind import Risk, Sensitive, undoable
from rescind._core.adapters._signature import AdaptedSignature
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind.agents import undoable_tool
from rescind.parsing._document import parse_document
from rescind.parsing._typed_input import TypedInput
from rescind.parsing._validate_input import validate_new_input
from rescind.plans import Checked, check
from rescind.plans._activity_calls import check_call_arguments, check_resolved_arguments
from rescind.plans._expressions import apply_used_defaults, resolve_expressions
from rescind.tools.money import WHOLE, Currency

Cents = Annotated[int, WHOLE]
Size = IntEnum("Size", "SMALL LARGE")


class Opaque:
    """Only a converter knows this type."""


@dataclass
class Stay:
    """A count beside an amount."""

    nights: int = 1
    amount: int = 0
    day: date | None = None


@dataclass
class Parcel:
    """Pydantic knows only one of its fields."""

    amount: int
    label: Opaque | None = None


class Line(TypedDict):
    """A dictionary that contains itself."""

    amount: NotRequired[int]
    parts: NotRequired[list[Line]]


class Pair(NamedTuple):
    """JSON has it as a list."""

    nights: int


class Invoice(BaseModel):
    """An amount that is declared as the plan guide says."""

    kind: Literal["invoice"] = "invoice"
    net: Cents
    currency: Currency = "eur"


class Estimate(BaseModel):
    """Both numbers take a fraction."""

    kind: Literal["estimate"] = "estimate"
    net: float = 0
    amount: Annotated[int, BeforeValidator(lambda euros: round(euros * 100))] = 0


def define_function(hint: Any) -> Any:
    async def act(it): ...

    act.__annotations__ = {"it": hint, "return": None}
    return act


def define_request(hint: Any) -> Any:
    return AdaptedSignature(define_function(hint), "act").request_type


@functools.cache
def declare_step(name: str, hint: Any, _spelling: str) -> Any:
    """`int | float` equals `float | int`, so the cache also needs the hint's spelling."""

    async def read(): ...

    undoable(activity.defn(name=name)(define_function(hint) if hint else read), undo=None, risk=Risk.HIGH)
    return UNDOABLE_ACTIVITIES.pop(name).tool


def check_plan(hint: Any, text: str) -> Checked:
    """Give the value to a step's fallback, after a step whose result has no type."""
    tools = [declare_step("checked_read", None, ""), declare_step("checked_act", hint, repr(hint))]
    first, second = (tool.name for tool in tools)
    fallback = f"{{action: substitute, tool: {second}, arguments: {{it: {text}}}}}"
    steps = f"steps: [{{id: a, tool: {first}}}, {{id: b, tool: {first}, on_failure: [{fallback}]}}]"
    return check(parse_document(f"points_of_no_return: 2\n{steps}"), tools)


def assert_refused_if_written(hint: Any, value: Any) -> None:
    (problem,) = check_plan(hint, json.dumps(value)).problems
    assert problem.place.startswith("/steps/1/on_failure/0/arguments/it")
    assert check_plan(hint, json.dumps({"$ref": "a.value", "otherwise": value})).problems
    with pytest.raises(ValidationError):
        check_call_arguments(define_request(hint), {"it": value})


def check_reference(hint: Any, reference: Any, result: Any) -> None:
    """Check a step that follows one with this result, as a running plan does."""
    written = {"it": reference}
    results = {"a": {"value": result}}
    resolved = resolve_expressions(written, results)
    check_resolved_arguments(define_request(hint), resolved, written, apply_used_defaults(written, results))


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        *((hint, 149.99) for hint in (int, int | None, int | str, Cents, NewType("Count", int))),
        *((hint, 2.0) for hint in (StrictInt, StrictInt | None, Cents, Cents | None)),
        *((int, value) for value in (True, "42.00", "1.000")),
        *((hint, [1.5]) for hint in (list[int], set[int], tuple[int, ...], tuple[int], Pair)),
        (Stay, {"amount": "42.0"}),
        (int, 2.0**53),
        (dict[str, tuple[Line, ...]], {"a": [{"amount": 1.5}]}),
        (tuple[str, StrictInt], ["a", 2.0]),
        (Invoice, {"net": 42.0}),
        (Annotated[Invoice | Estimate, Field(discriminator="kind")], {"kind": "invoice", "net": 42.0}),
        (Invoice | Estimate, {"kind": "invoice", "net": 42.0}),
        (Currency, "xyz"),
    ],
)
def test_misread_value_is_refused_from_every_source(hint: Any, value: Any) -> None:
    assert_refused_if_written(hint, value)
    with pytest.raises(ValidationError):
        check_resolved_arguments(define_request(hint), {"it": value}, {"it": {"$ref": "a.value"}})
    assert define_request(hint)(it=value).it == value  # as a stored request


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        *((hint, {"amount": 42.0}) for hint in (Stay, Parcel, Line, Line | None, Stay | str, dict[str, int])),
        (Line, {"parts": [{"amount": 42.0}]}),
        (make_dataclass("Bill", [("net", int), ("currency", str)]), {"net": 42.0, "currency": "eur"}),
    ],
)
def test_whole_decimal_in_a_likely_amount_is_accepted_only_from_a_reference(hint: Any, value: Any) -> None:
    assert_refused_if_written(hint, value)
    default = {"$ref": "a.missing", "otherwise": value}
    check_reference(hint, {"$ref": "a.value", "otherwise": value}, value)
    check_reference(hint, {"$ref": "a.missing", "otherwise": {"$ref": "a.value"}}, value)
    with pytest.raises(ValidationError):
        check_reference(hint, default, value)


@pytest.mark.parametrize(
    "name", ["total_nights", "rental_days", "minors", "center_id", "centerID", "quantity"]
)
def test_count_or_id_takes_a_written_whole_decimal_beside_a_currency(name: str) -> None:
    hint = make_dataclass("Sale", [(name, int), ("currency", str, "eur")])
    assert check_plan(hint, json.dumps({name: 2.0})).problems == []
    check_call_arguments(define_request(hint), {"it": {name: 2.0}})
    check_reference(hint, {"$ref": "a.missing", "otherwise": {name: 2.0}}, None)
    assert_refused_if_written(hint, {name: 2.5})
    assert_refused_if_written(hint, {name: "2.0"})


@pytest.mark.parametrize(
    "name", ["fee_30_days", "rent3Months", "price_seven_nights", "net_30_business_days", "total_minors"]
)
def test_price_that_ends_like_a_count_refuses_a_written_whole_decimal(name: str) -> None:
    assert_refused_if_written(make_dataclass("Sale", [(name, int), ("currency", str, "eur")]), {name: 42.0})


@pytest.mark.parametrize(
    "name",
    ["amount_due", "price_per_night", "fee_for_two_nights", "amount_paid", "discount", "amount_minors"],
)
def test_name_that_only_resembles_a_count_refuses_a_written_whole_decimal(name: str) -> None:
    assert_refused_if_written(make_dataclass("Sale", [(name, int)]), {name: 42.0})


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        *((int, value) for value in (2.0, "2", "2.0", "1234567890123456789", None)),
        *((hint, 2.5) for hint in (float, int | float, Decimal, Any, Opaque)),
        *((Cents | None, value) for value in (4200, "4200", None)),
        *((hint, [2.0]) for hint in (list[int], tuple[int], Pair)),
        *((hint, {"nights": 2.0, "day": "2099-01-10"}) for hint in (Stay, Stay | str)),
        (Annotated[int, Field(le=1)], 2),
        *((hint, "1.50") for hint in (int | str, int | float)),
        (bool, 1),
        (Size, 2),
        (dict[int, int], {"1": 2}),
        (Parcel, {"amount": 1, "label": 1.5}),
        (Estimate, {"amount": 149.99}),
        (Invoice | Estimate, {"kind": "estimate", "net": 1.5}),
    ],
)
def test_value_that_arrives_intact_is_accepted_and_keeps_its_digest(hint: Any, value: Any) -> None:
    for written in (value, {"$literal": value}, {"$ref": "a.value", "otherwise": value}):
        assert check_plan(hint, json.dumps(written)).problems == []
    assert repr(check_call_arguments(define_request(hint), {"it": value})) == repr({"it": value})
    check_resolved_arguments(define_request(hint), {"it": value}, {"it": {"$ref": "a.value"}})


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (int | float, 2.5),
        (set[int | float], [2, 2.5]),
        (dict[int, list[make_dataclass("Box", [("size", int | float)])]], {"1": [{"size": 2.5}]}),
    ],
)
def test_fraction_in_a_union_is_refused_only_if_the_converter_cuts_it(hint: Any, value: Any) -> None:
    worker = ActivityEnvironment()
    with pytest.raises(ValidationError, match="lose its fraction"):
        worker.run(check_call_arguments, define_request(hint), {"it": value})
    worker.payload_converter = pydantic_data_converter.payload_converter
    worker.run(check_call_arguments, define_request(hint), {"it": value})


def test_running_plan_keeps_an_accepted_value_unless_it_is_a_fraction() -> None:
    check_resolved_arguments(define_request(Cents), {"it": 4200.0}, {"it": 4200.0})
    with pytest.raises(ValidationError):
        check_resolved_arguments(define_request(Cents), {"it": 149.99}, {"it": 149.99})


@pytest.mark.parametrize(
    ("hint", "typed", "standard", "warnings"),
    [
        (int, "9.0", 9, ["9.0 is read as 9"]),
        (int, "1200.0", 1200, ["1200.0 is read as 1200"]),
        (Annotated[int, Field(le=30)], "14.00", 14, []),
        (
            make_dataclass("Card", [("pin", Sensitive[int])]),
            "{pin: 1200.0}",
            {"pin": 1200},
            ["a decimal is read as an integer"],
        ),
        (list[Invoice | str], "[{net: 42.00 USD}]", [{"net": 4200, "currency": "usd"}], []),
    ],
)
def test_plan_gets_the_standard_spelling(hint: Any, typed: str, standard: Any, warnings: list[str]) -> None:
    checked = check_plan(hint, typed)
    assert (checked.problems, repr(checked.plan.steps[1].on_failure[0].arguments["it"])) == (
        [],
        repr(standard),
    )
    assert [each.message for each in checked.warnings if each.fault == "wrong_type"] == warnings


@pytest.mark.parametrize("hint", [Cents, StrictInt])
def test_function_tool_keeps_the_rules_of_its_parameters(hint: Any) -> None:
    tool = undoable_tool(define_function(hint), undo=None, risk=Risk.HIGH)
    del UNDOABLE_ACTIVITIES[tool.name]
    with pytest.raises(ValidationError):
        check_call_arguments(tool.request_type, {"it": 2.0})


def test_models_two_decimal_places_are_refused_as_in_a_file() -> None:
    assert check_call_arguments(define_request(int), {"it": 42.0}, '{"it": 42.0}') == {"it": 42.0}
    with pytest.raises(ValidationError):
        check_call_arguments(define_request(int), {"it": 42.0}, '{"it": 42.00}')


def test_validations_of_amounts_grow_linearly_with_their_number() -> None:
    seen = []
    model = create_model(
        "Batch", lines=list[Annotated[Invoice, BeforeValidator(lambda line: seen.append(1) or line)]]
    )
    batch = TypedInput().validate(model, {"lines": [{"net": "1.00 USD"}] * 100})
    assert {(line.net, line.currency) for line in batch.lines} == {(100, "usd")}
    assert len(seen) < 1_500


def test_bare_parameters_take_an_amount_with_its_currency() -> None:
    async def pay(net: Cents, fee: Cents = 0, currency: str = "EUR") -> None: ...

    model = AdaptedSignature(pay, "pay").request_type
    request = validate_new_input(model, check_call_arguments(model, {"net": "42.00 usd"}))
    assert request.model_dump() == {"net": 4200, "currency": "USD"}
    with pytest.raises(ValidationError, match="currency of net"):
        check_call_arguments(model, {"net": 4200, "fee": "1.00 USD"})


@pytest.mark.parametrize(
    ("fields", "given", "currency"),
    [
        ({}, {}, "usd"),
        ({"nights": int}, {"nights": 2}, "usd"),
        ({"minors": int}, {"minors": 2}, "usd"),
        ({"discount": float}, {"discount": 0.1}, "usd"),
        ({"discount": (float | None, 0.1)}, {}, "usd"),
        ({"discount": Decimal}, {"discount": 0.1}, None),
        ({"sales_tax": float}, {"sales_tax": 0.08}, "usd"),
        ({"tip_rate": float}, {"tip_rate": 0.15}, "usd"),
        ({"tip": Annotated[float, Field(le=1)]}, {"tip": 0.15}, "usd"),
        *(({name: float}, {name: 0.5}, None) for name in ("tip", "price", "service_fee", "total_tax")),
        ({"net": Cents}, {"net": "2.00 USD"}, "usd"),
        ({"net": Cents}, {"net": 200, "currency": "usd"}, "usd"),
        ({"net": Cents, "currency": (str, "USD")}, {"net": 200}, "USD"),
        ({"other": Invoice}, {"other": {"net": 200}}, "usd"),
        ({"currency": Literal["EUR", "USD"]}, {}, "USD"),
        ({"currency": Annotated[str, Field(pattern="^[A-Z]+$")]}, {}, "USD"),
        ({"net": Cents}, {"net": 200}, None),
        ({"net": Cents}, {"net": "2.00 EUR"}, None),
        ({"net": (Cents, 200)}, {}, None),
        ({"parts": list[Cents]}, {"parts": [200]}, None),
        ({"amount": int}, {"amount": 200}, None),
        ({"price": float}, {"price": 42.5}, None),
        ({"lines": list[Stay]}, {"lines": [{"amount": 200}]}, None),
    ],
)
def test_amount_sets_only_its_own_currency(fields: Any, given: Any, currency: str | None) -> None:
    model = create_model("Payout", **{"fee": Cents, "currency": (Currency, "eur"), **fields})
    try:
        found = TypedInput().validate(model, {"fee": "1.00 USD", **given}).currency
    except ValidationError:
        found = None
    assert found == currency
