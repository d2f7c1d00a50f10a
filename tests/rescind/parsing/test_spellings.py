"""A value with one meaning gives the request of its standard spelling, and an error quotes what was typed."""

import json
from datetime import date
from pathlib import Path

import pytest
from pydantic import Field, ValidationError
from temporalio import activity

from activities.catalogue import TOOLS as EXAMPLE_TOOLS
from activities.payments import TransferMoney
from rescind import Call, Request, Result, Tool
from rescind._operator._errors import Stopped
from rescind.cli import read_input, validate_workflow_input
from rescind.parsing._document import parse_document
from rescind.parsing._validate_input import validate_new_input
from rescind.plans import Checked, check
from rescind.tools.money import Amount
from workflows.book_trip import Trip
from workflows.fulfil_order import CustomerOrder


class Rent(Request):
    """An application's request, which declares little about its fields."""

    day: date | None = None
    nights: int = 1
    deposit: int = 0
    tip: Amount = 1
    height: float = 1
    insured: bool = False
    order: str = Field(default="a", pattern=r"^[\w-]+$")
    tags: list[str] = Field(default=[])
    groups: dict[str, list[str]] = Field(default={})


class Priced(Request):
    """Nothing says whether `gross` counts euros or cents."""

    gross: int
    currency: str


@activity.defn
async def rent(call: Call[Rent]) -> Result:
    return Result()


TOOLS = {
    tool.name: tool
    for tool in [*EXAMPLE_TOOLS, Tool(name="car.rent", description="Rent.", forward=rent, read_only=True)]
}
IBAN = "GB82WEST12345698765432"
HOTEL, BANK, STRIPE, CAR = "hotels.book", "payments.transfer", "billing.create_invoice", "car.rent"
REQUIRED = {
    HOTEL: {"hotel": "Grand", "guest": "Ada", "arrival": "2099-01-10", "nights": 1},
    BANK: {"source": "DE89370400440532013000", "target": IBAN, "amount": 1, "purpose": "Rent"},
    STRIPE: {"customer": "cus_1", "order": "o", "description": "x"},
    "sms.send": {"text": "x"},
    CAR: {},
}


def check_step(tool: str, fields: str, step: str = "", plan: str = "") -> Checked:
    arguments = f"{{<<: {json.dumps(REQUIRED[tool])}, {fields}}}"
    first = f"{{id: status, tool: {CAR}, arguments: {{order: first}}}}"
    text = f"{plan}\npoints_of_no_return: 2\nsteps: [{first}, {{id: it, tool: {tool}, arguments: {arguments}, {step}}}]"
    return check(parse_document(text), TOOLS.values())


def build_request(tool: str, fields: str) -> str:
    """Return the JSON that the digest covers, built as the plan's workflow builds it."""
    checked = check_step(tool, fields)
    assert checked.problems == []
    arguments = json.dumps(checked.plan.steps[1].arguments)
    return TOOLS[tool].request_type.model_validate_json(arguments).model_dump_json()


DATES = ["2099/01/10", "2099.1.10", "2099-1-10", "10 Jan 2099", "10\u00a0January 2099", "Jan 10, 2099"]
DATES += ["10-JAN-2099", "10th of January, 2099", "Jan. 10th 2099", " 2099-01-10 "]
IBANS = ["GB82 WEST 1234 5698 7654 32", IBAN.lower(), "IBAN GB82\u00a0west\u202f12345698765432"]
AMOUNTS = ["42.00 EUR", "EUR 42.00", "42 eur", "42.00\u00a0EUR", "€42.00", "42.00 €"]


@pytest.mark.parametrize(
    ("tool", "typed", "clean"),
    [
        *((HOTEL, f'arrival: "{day}"', "arrival: 2099-01-10") for day in DATES),
        *((BANK, f'target: "{iban}"', f"target: {IBAN}") for iban in IBANS),
        *((BANK, f"amount: {amount}", "amount: 4200") for amount in AMOUNTS),
        *((HOTEL, f"nights: {n}", "nights: 2") for n in ["2.0", '"2"', '"2.0"', "2.00", "02", "2e0"]),
        (BANK, 'amount: "1,042.00 USD", currency: USD', "amount: 104200, currency: usd"),
        (BANK, "amount: 500 ISK", "amount: 500, currency: isk"),
        (STRIPE, "amount: 500 ISK", "amount: 50000, currency: isk"),
        (STRIPE, "amount: JPY 4200", "amount: 4200, currency: jpy"),
        ("sms.send", "to: +49 170 123-4567", "to: +491701234567"),
        (CAR, "day: 10 Sept 2099, nights: 1e3", "day: 2099-09-10, nights: 1000"),
        (CAR, 'height: 1.10, insured: yes, deposit: "42"', "height: 1.1, insured: true, deposit: 42"),
        (CAR, "tags: red, order: 0123", 'tags: [red], order: "0123"'),
    ],
)
def test_other_spelling_gives_the_same_request(tool: str, typed: str, clean: str) -> None:
    assert build_request(tool, typed) == build_request(tool, clean)


@pytest.mark.parametrize(
    ("tool", "field", "typed"),
    [
        *(
            (HOTEL, "arrival", day)
            for day in ["10/01/2099", "30.11.2099", "10 Jan 99", "31 Feb 2099", "2099/13/01"]
        ),
        *((HOTEL, "nights", n) for n in ["1.5", "010", "1.000", "3.1e1", "True", "no"]),
        *(
            (BANK, "amount", n)
            for n in ["42.00", "42.0", "4.2e3", "42.0 EUR", "$42.00", "0.00 EUR", "4.20 JPY"]
        ),
        (BANK, "amount", '"1,042 EUR"'),
        (BANK, "target", "GB82 WEST 1234 5698 7654 23"),
        (CAR, "deposit", "42.0"),
        (CAR, "nights", "42.00"),
        (CAR, "tip", "42.00 EUR"),  # no field could hold the currency
        (CAR, "height", "NaN"),
        (CAR, "order", "2099/01/10"),
        (CAR, "tags", "red blue"),
        *((CAR, "order", text) for text in ["1234e56", "1e3", "1.5E2", "True", "NULL", "-0"]),
    ],
)
def test_ambiguous_or_invalid_value_is_refused_and_quoted(tool: str, field: str, typed: str) -> None:
    (problem,) = check_step(tool, f"{field}: {typed}").problems
    assert problem.place == f"/steps/1/arguments/{field}"
    assert typed.strip('"') in problem.message


@pytest.mark.parametrize("currency", ["usd", "{$ref: status.changed}"])
def test_amount_that_may_contradict_the_currency_field_is_refused(currency: str) -> None:
    assert (
        "does not match" in check_step(BANK, f"amount: EUR 42.00, currency: {currency}").problems[0].message
    )


@pytest.mark.parametrize("typed", ["1234e56", "1.10", "1E3"])
def test_advice_to_quote_a_json_number_keeps_its_text(typed: str) -> None:
    document = parse_document(
        f'{{"steps": [{{"id": "a", "tool": "{CAR}", "arguments": {{"order": {typed}}}}}]}}'
    )
    assert f'"{typed}"' in check(document, TOOLS.values()).problems[0].remedy
    assert str(float(typed)) not in str(check(document.plain, TOOLS.values()).problems[0])


@pytest.mark.parametrize(
    ("typed", "seconds"),
    [
        ('"30"', 30),
        ("90s", 90),
        ("5m", 300),
        ("5 Minutes", 300),
        ("0.5h", 1_800),
        ("1m 30s", 90),
        ("500ms", 0.5),
    ],
)
def test_duration_is_read_as_seconds(typed: str, seconds: float) -> None:
    plan = check_step(CAR, "", f"timeout: {typed}", f"undo_within: {typed}").plan
    assert (plan.steps[1].timeout, plan.undo_within) == (seconds, seconds)


@pytest.mark.parametrize("typed", ["5M", "1:30", "1h30", "-5m", "1 month", "2h"])
def test_ambiguous_or_excessive_timeout_is_refused_and_quoted(typed: str) -> None:
    (problem,) = check_step(CAR, "", f"timeout: {typed}").problems
    assert typed in problem.message


def test_single_dependency_and_fallback_need_no_list() -> None:
    retry = "{action: retry, arguments: {nights: %s}}"
    typed = check_step(CAR, "", f"needs: status, on_failure: {retry % 2.0}", "parallel: 2.0")
    clean = check_step(CAR, "", f"needs: [status], on_failure: [{retry % 2}]", "parallel: 2")
    assert (typed.problems, typed.model_copy(update={"warnings": []}).model_dump_json()) == (
        [],
        clean.model_dump_json(),
    )
    assert [each.place for each in typed.warnings] == ["/steps/1/on_failure/0/arguments/nights"]


def test_expressions_beside_a_converted_value_are_kept() -> None:
    fields = "nights: 2.0, groups: {$ref: status.changed}, tags: {$literal: [a]}"
    arguments = check_step(CAR, fields).plan.steps[1].arguments
    assert arguments == {"nights": 2, "groups": {"$ref": "status.changed"}, "tags": {"$literal": ["a"]}}


@pytest.mark.parametrize("name", ["trip.json", "trip.yaml"])
def test_example_file_gives_the_same_input(name: str, tmp_path: Path) -> None:
    clean = Path(__file__).parents[3] / "workflows/paid_trip.json"
    text = clean.read_text().replace("2099-01-10", DATES[0], 1).replace("2099-01-10", DATES[3])
    text = text.replace(IBAN, IBANS[0]).replace("21000", '"210.00 EUR"').replace(": 1}", ": 1.0}")
    (tmp_path / name).write_text(f"# YAML\n{text}" if name.endswith("yaml") else text)
    assert read_input(tmp_path / name, Trip).model_dump_json() == read_input(clean, Trip).model_dump_json()


def test_example_file_is_quoted_with_its_line(tmp_path: Path) -> None:
    (path := tmp_path / "order.yaml").write_text("amount: EUR 42.00\norder: 1234e56")
    with pytest.raises(Stopped, match=r'got 1234e56 \(line 2\). Quote it: "1234e56"') as caught:
        read_input(path, CustomerOrder)
    assert "amount" not in str(caught.value)


@pytest.mark.parametrize("gross", [42.0, "42.00 EUR"])
def test_integer_beside_a_currency_is_not_converted_without_a_declared_unit(gross: object) -> None:
    with pytest.raises(Stopped, match="gross"):
        validate_workflow_input({"gross": gross, "currency": "eur"}, Priced, source="The input")


@pytest.mark.parametrize("fields", [{"target": IBANS[0]}, {"amount": "42.00 EUR"}])
def test_validation_in_workflows_still_rejects_other_spellings(fields: dict[str, str]) -> None:
    """An agent's call or a referenced value that was rejected in a history must be rejected on replay."""
    with pytest.raises(ValidationError):
        validate_new_input(TransferMoney, REQUIRED[BANK] | fields)
    with pytest.raises(ValidationError):
        TransferMoney.model_validate(REQUIRED[BANK] | fields)
