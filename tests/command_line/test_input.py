"""Input that can't be meant: `order`, `trip`, `provision` and `plan` refuse it before they reach any server."""

import json
import re
from pathlib import Path
from typing import Any

import pytest

from rescind.cli import ExitCode
from rescind.tools.money import with_currency
from starter import app
from tests.docs.errors.sockets import get_refused_address
from tests.support.commands import invoke
from workflows.fulfil_order import CustomerOrder

ORDER: dict[str, Any] = {
    "order": "n-1",
    "customer": "cus_1",
    "email": "ada@example.com",
    "amount": 4200,
    "description": "A book",
}
FLIGHT: dict[str, Any] = {"flight": "LH123", "day": "2027-01-10", "passenger": "Ada"}
ROOM: dict[str, Any] = {"hotel": "Ritz", "guest": "Ada", "arrival": "2027-01-10", "nights": 1}
TRIP: dict[str, Any] = {"trip": "t-1", "email": "ada@example.com", "flight": FLIGHT, "hotels": [ROOM]}
OPTIONS = ("--order", "n-1", "--customer", "cus_1", "--email", "ada@example.com")


@pytest.fixture(autouse=True)
def nowhere(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """There is no server: what is taken ends with code 4, and what is refused with 2."""
    monkeypatch.setenv("TEMPORAL_ADDRESS", get_refused_address())
    monkeypatch.chdir(tmp_path)


def ended(code: ExitCode, *words: str, stdin: str = "") -> str:
    """Return the message of a command that exits with this code and starts nothing."""
    ran = invoke(app, *words, stdin=stdin)
    assert (ran.code, bool(re.search("Nothing was (started|sent)", ran.err))) == (code, True), ran
    return ran.err


def refused(*words: str, stdin: str = "") -> str:
    return ended(ExitCode.BAD_INPUT, *words, stdin=stdin)


@pytest.mark.parametrize(
    "written", ["42.00", '"42.00"', "0100", "70:00", "yes", "true", "4_200", "0x10", "4.2e3"]
)
def test_ambiguous_amount_in_file_is_rejected_with_line(written: str) -> None:
    """Nobody is billed a hundredth of it: it is refused as it was written, with its line."""
    order = "".join(f"{name}: {value}\n" for name, value in ORDER.items() if name != "amount")
    Path("order.yaml").write_text(f"amount: {written}\n{order}")
    said = refused("order", "--file", "order.yaml")
    shown = written.strip('"')
    assert f"amount: {shown} is ambiguous" in said
    assert "such as 4200 for 42.00 EUR (line 1)" in said


@pytest.mark.parametrize(
    "amount", ["42.00", "42,00 EUR", "42.0 EUR", "42.00 JPY", "4.20 KWD", "1.234,00 EUR", "-5"]
)
def test_ambiguous_amount_option_is_rejected(amount: str) -> None:
    """The same holds for the option."""
    assert "amount: " in refused("order", *OPTIONS, f"--amount={amount}")


@pytest.mark.parametrize(
    ("words", "amount", "currency"),
    [
        ("42.00 EUR", 4200, "eur"),
        ("42 eur", 4200, "eur"),
        ("42.00USD", 4200, "usd"),
        ("4200 JPY", 4200, "jpy"),
        ("4.200 KWD", 4200, "kwd"),
        ("4200", 4200, "eur"),
    ],
)
def test_amount_with_currency_uses_its_decimal_places(words: str, amount: int, currency: str) -> None:
    """It is taken by the currency's own decimals."""
    order = CustomerOrder.model_validate({**ORDER, "amount": words})
    assert (order.amount, order.currency) == (amount, currency)
    ended(ExitCode.UNREACHABLE, "order", *OPTIONS, "--amount", words)


def test_amount_in_different_currency_is_rejected() -> None:
    """An amount in one currency for an order in another is refused."""
    with pytest.raises(ValueError, match="does not match the currency usd"):
        with_currency({"amount": "42.00 EUR", "currency": "usd"})


@pytest.mark.parametrize(
    ("command", "plain", "said"),
    [
        (
            "trip",
            {**TRIP, "flight": {**FLIGHT, "day": "2026-30-11"}},
            "flight.day: 2026-30-11 is not a valid date",
        ),
        (
            "trip",
            {**TRIP, "hotels": [{**ROOM, "arrival": "2026-02-31"}]},
            "arrival: 2026-02-31 is not a valid date",
        ),
        ("trip", {**TRIP, "flight": {**FLIGHT, "day": "\u0662\u0660\u0662\u0666-11-30"}}, "flight.day: "),
        ("trip", {**TRIP, "flight": {**FLIGHT, "flight": "lh 123"}}, "Example: LH123"),
        ("trip", {**TRIP, "flight": {**FLIGHT, "day": "30.11.2026"}}, "Example: 2099-01-10"),
        (
            "trip",
            {**TRIP, "hotel": []},
            "Remove it, or correct its name. Nearest: hotels",
        ),
        ("order", {**ORDER, "email": "Ada <ada@example.com>"}, "email: "),
        (
            "order",
            {**ORDER, "email": "Ada"},
            'email: invalid format, got "Ada" (line 1). Example: ada@example.com',
        ),
        ("order", {**ORDER, "email": "ada..b@example.com"}, "email: "),
        ("order", {**ORDER, "order": ""}, "order is empty"),
        ("order", {**ORDER, "order": 17}, 'order: expected a string, got 17 (line 1). Quote it: "17"'),
        ("order", {**ORDER, "currency": "EURO"}, "Example: eur"),
        ("order", {**ORDER, "amount": None}, "amount: the value is missing"),
        ("order", {**ORDER, "currency": "eru"}, "eru is not an ISO 4217 currency code. Nearest: "),
        (
            "order",
            {**ORDER, "amount": "42.00 ERU", "currency": "eru"},
            "eru is not an ISO 4217 currency code",
        ),
        ("order", {**ORDER, "description": "Book \ud83d"}, r"description contains the lone surrogate \ud83d"),
        ("order", {**ORDER, "amuont": 1}, "Nearest: amount"),
        ("order", [ORDER], "expected an object, got a list"),
    ],
)
def test_invalid_field_is_rejected_with_example_or_nearest_name(command: str, plain: Any, said: str) -> None:
    """It is refused with an example, or the nearest name."""
    Path("it.json").write_text(json.dumps(plain))
    assert said in refused(command, "--file", "it.json")


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (
            ("order", "--file", "it.json", "--amount", "9900", "--email", "b@example.com"),
            "--email, --amount cannot be combined",
        ),
        (("trip", "--file", "it.json", "--nights", "2"), "--nights cannot be combined with --file"),
        (("provision", "--file", "it.json", "--name", "blue"), "--name cannot be combined with --file"),
        (("provision", "--name", "a..b"), "env-a..b contains two consecutive dots"),
        (("provision", "--name", "b", "--bucket", "192.168.5.4"), "192.168.5.4 looks like an IP address"),
        (("provision", "--name", "b", "--bucket", "xn--b"), "S3 reserves bucket names with xn--"),
        (("provision", "--name", "b", "--pre-approve", "chat.notfy"), "Nearest: chat.notify"),
        (
            ("order", *OPTIONS, "--amount", "1", "--description", "caf\udce9"),
            "description contains the invalid UTF-8 byte 0xe9",
        ),
    ],
)
def test_conflicting_or_invalid_options_are_rejected(words: tuple[str, ...], said: str) -> None:
    """None is dropped without a word, and none gets further than it can."""
    Path("it.json").write_text(json.dumps(ORDER))
    assert said in refused(*words)


@pytest.mark.parametrize("where", ["docker", "ecs"])
def test_capitalized_environment_name_passes_validation(where: str) -> None:
    """What is called after an environment is called as it can be."""
    ended(ExitCode.UNREACHABLE, "provision", "--name", "Blue", "--on", where)


@pytest.mark.parametrize(
    ("plan", "said"),
    [
        ({"Steps": []}, "Steps: unknown field. Remove it, or correct its name. Nearest: steps"),
        ({"steps": {"id": "a"}}, "steps is an object. Use a list: start each step with '- '"),
    ],
)
def test_plan_without_step_list_is_rejected_with_specific_error(plan: Any, said: str) -> None:
    """It is told what its author has written, and not that there is nothing."""
    Path("it.json").write_text(json.dumps(plan))
    assert said in refused("plan", "it.json", "--dry-run")


def test_dash_reads_standard_input_and_names_it_in_errors() -> None:
    """`-` reads what is piped in, and is named so."""
    said = refused("order", "--file", "-", stdin=json.dumps({**ORDER, "amount": 1.5}))
    assert "Standard input is invalid:\n  - amount: 1.5 is ambiguous" in said


def test_unfilled_placeholder_prints_note() -> None:
    """A placeholder that nobody fills in is told of."""
    Path("it.json").write_text(json.dumps({**ORDER, "description": "Your {{ product.name }}"}))
    said = ended(ExitCode.UNREACHABLE, "order", "--file", "it.json")
    assert "Note: description contains {{ product.name }}, which is used literally" in said


@pytest.mark.parametrize(
    ("result", "said"),
    [
        ('{"room": 1, "room": 2}', "duplicate key 'room'"),
        ('{"room": "\\ud83d"}', "room contains the lone surrogate"),
        ("{room: 1}", "invalid JSON: line 1"),
    ],
)
def test_invalid_confirm_result_is_rejected_before_sending(result: str, said: str) -> None:
    """It is read as strictly, and nothing is sent."""
    assert said in refused("confirm", "trip-1", "book_room#1", "--result", result)


@pytest.mark.parametrize(
    ("words", "problems"),
    [
        (("provision",), ["--name"]),
        (("provision", "--name", "Not a name"), ["--name: 'env/Not a name'", "--name: invalid format"]),
        (("provision", "--file", "it.yaml"), ["bucket.size: unknown field", "bucket.bucket: ", "branch: "]),
        (
            ("order", "--order", "A B", "--amount", "0"),
            ["order: ", "amount: ", "customer is missing", "email is missing"],
        ),
        (
            ("trip", "--trip", "t", "--day", "tomorrow"),
            ["email is missing", "--flight is missing", "--day: "],
        ),
    ],
)
def test_every_problem_of_the_input_is_listed(words: tuple[str, ...], problems: list[str]) -> None:
    Path("it.yaml").write_text("bucket: {bucket: A B, size: 3}\nbranch: null")
    ran = invoke(app, *words)
    assert (ran.code, [problem for problem in problems if problem not in ran.err]) == (ExitCode.BAD_INPUT, [])


@pytest.mark.parametrize("command", ["provision", "order", "trip"])
def test_again_may_be_combined_with_a_file_and_a_missing_one_is_named(command: str) -> None:
    assert "missing.yaml" in refused(command, "--file", "missing.yaml", "--again")
