"""Amounts in words, in currencies with no, two and three digits behind the point."""

import pytest

from rescind.parsing._validate_input import validate_new_input
from rescind.tools.money import format_amount, with_currency
from rescind.tools.stripe import CreateInvoice


@pytest.mark.parametrize(
    ("amount", "currency", "words", "at_stripe"),
    [
        (4200, "eur", "42.00 EUR", "42.00 EUR"),
        (5, "usd", "0.05 USD", "0.05 USD"),
        (-250, "usd", "-2.50 USD", "-2.50 USD"),
        (4200, "jpy", "4200 JPY", "4200 JPY"),
        (4200, "KWD", "4.200 KWD", "4.200 KWD"),
        (500, "isk", "500 ISK", "5.00 ISK"),
        (500, "ugx", "500 UGX", "5.00 UGX"),
        (500, "mga", "5.00 MGA", "500 MGA"),
        (4200, "iqd", "4.200 IQD", "4.200 IQD"),
        (99_999_999_999_999_999, "eur", "999999999999999.99 EUR", "999999999999999.99 EUR"),
    ],
)
def test_format_amount_uses_iso_or_stripe_decimal_places(
    amount: int, currency: str, words: str, at_stripe: str
) -> None:
    """The point stands where ISO 4217 has it, or Stripe, and no digit is lost."""
    assert format_amount(amount, currency) == words
    assert format_amount(amount, currency, at_stripe=True) == at_stripe


def test_quoted_amount_and_uppercase_currency() -> None:
    """A plan's arguments accept both, and the request has the canonical values."""
    fields = {"customer": "cus_1", "order": "o", "description": "x", "amount": "4200", "currency": "EUR"}
    for given in (fields, with_currency(fields | {"amount": "42.00 EUR"})):
        request = validate_new_input(CreateInvoice, given)
        assert (request.amount, request.currency) == (4200, "eur")
