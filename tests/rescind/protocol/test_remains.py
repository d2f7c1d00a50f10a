"""An operator sees what remains of a step, but none of its sensitive values."""

from types import SimpleNamespace
from typing import Any

import pytest

from rescind._core.contract._sentences import ADVICE_PREFIX
from rescind._core.contract._stored_texts import read_advice
from rescind._core.protocol._formatting import mask_stored_request, summarize_stored_step
from rescind._core.protocol._remains import Remains, describe_remains, get_compensation_name

ORIGIN = {"undo": {"compensate": "refund", "sensitive": ["iban"]}, "default_fields": ["currency"]}


def effect(**columns: Any) -> Any:
    usual = {
        "request": {"cents": 5, "currency": "EUR"},
        "result": {"value": "pay-7"},
        "version": 1,
        "undo_try": 1,
    }
    return SimpleNamespace(tool="pay", origin=ORIGIN, **usual | columns)


def test_facts_are_in_order_and_each_on_one_line() -> None:
    facts = describe_remains(effect(), "too\nlate").list_facts()
    assert facts == [
        ("call", "pay cents=5"),
        ("result", "pay-7"),
        ("compensation", "refund"),
        ("error", "too | late"),
    ]


def test_compensation_is_named_only_if_it_was_attempted() -> None:
    assert describe_remains(effect(undo_try=0), None).list_facts() == [
        ("call", "pay cents=5"),
        ("result", "pay-7"),
    ]


def test_step_with_secrets_needs_neither_a_result_nor_an_error() -> None:
    unknown = effect(request={"iban": "DE893704"}, result=None, undo_try=0)
    assert describe_remains(unknown, None) == Remains(call="pay iban=•••")


def test_restored_result_is_hidden_until_its_sensitive_fields_are_known() -> None:
    assert describe_remains(effect(version=0), None).result is None


def test_sensitive_value_is_masked_wherever_it_is_quoted() -> None:
    paid = effect(
        request={"iban": "DE893704", "memo": "hunter22", "pin": 1},
        result={"code": "hunter22", "to": "DE893704", "pin": 1},
    )
    assert describe_remains(paid, "DE893704 refused hunter22", ["code", "pin"]) == Remains(
        call="pay iban=••• memo=••• pin=•••",
        result="code=••• to=••• pin=•••",
        compensation="refund",
        error="••• refused •••",
    )


@pytest.mark.parametrize(("origin", "shown"), [(ORIGIN, "•••"), ({"undo": {}}, "DE89"), (None, "DE89")])
def test_stored_request_is_masked_as_it_was_when_the_step_ran(origin, shown: str) -> None:
    assert mask_stored_request({"iban": "DE89"}, origin) == {"iban": shown}
    assert summarize_stored_step("pay", {"iban": "DE89"}, origin) == f"pay iban={shown}"


def test_compensation_has_the_name_that_its_author_gave_it() -> None:
    assert get_compensation_name({"undo": {"compensate": "pay.undo", "declared_name": "refund"}}) == "refund"
    assert get_compensation_name(None) is None


def test_advice_includes_nothing_of_the_error_before_it() -> None:
    advice = f"{ADVICE_PREFIX}declare a lookup"
    assert read_advice(f"failed{ADVICE_PREFIX}says DE893704{advice}") == advice
    assert read_advice("DE893704 was refused") == read_advice(None) == ""
