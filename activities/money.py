"""Amounts of money as people write and read them; everywhere else they are whole numbers of the smallest unit."""

import re
from typing import Annotated, Any, TypeAlias, cast

import iso4217
from pydantic import Field

from rescind import WhenNew
from rescind.parsing import nearest

_DECIMALS = {
    each.code.lower(): each.exponent
    for each in iso4217.Currency
    if each.exponent is not None  # gold and the like have none
}
"""How many digits of an amount stand behind the point, by ISO 4217's codes."""

_AT_STRIPE = {"isk": 2, "mga": 0, "ugx": 2}
"""Where Stripe counts otherwise ("Supported currencies"): 5 ISK, which have no smaller unit any more, are 500 there."""


def decimals(currency: str, *, at_stripe: bool = False) -> int:
    """How many digits of an amount stand behind the point; two where nobody knows the currency."""
    behind = _DECIMALS.get(currency.lower(), 2)
    return _AT_STRIPE.get(currency.lower(), behind) if at_stripe else behind


def in_words(amount: int, currency: str, *, at_stripe: bool = False) -> str:
    """An amount as people write it, such as 42.00 EUR, 4200 JPY or 4.200 KWD.

    Args:
        amount: In the currency's smallest unit.
        currency: Its code.
        at_stripe: Whether that unit is the one of Stripe.
    """
    behind = decimals(currency, at_stripe=at_stripe)
    whole, rest = divmod(abs(amount), 10**behind)
    sign = "-" if amount < 0 else ""
    point = f".{rest:0{behind}}" if behind else ""
    return f"{sign}{whole}{point} {currency.upper()}"


_WITH_CURRENCY = re.compile(r"([0-9]+)(?:\.([0-9]+))? ?([A-Za-z]{3})")


def with_currency(given: Any) -> Any:
    """The fields of an input for Stripe, with an amount such as `42.00 EUR` as its number and its currency.

    Raises:
        ValueError: The amount has other decimals than its currency, or the fields name another currency.
    """
    if not isinstance(given, dict):
        return given
    fields = cast("dict[str, Any]", given)
    words = fields.get("amount")
    if not isinstance(words, str):
        return fields
    if re.fullmatch(r"[1-9][0-9]*", words):
        return {**fields, "amount": int(words)}
    if not (found := _WITH_CURRENCY.fullmatch(words)):
        return fields
    whole, rest, currency = found[1], found[2] or "", found[3].lower()
    digits = decimals(currency, at_stripe=True)
    if rest and len(rest) != digits:
        raise ValueError(
            f"amount: {words} has {len(rest)} decimals, and {currency.upper()} has {digits or 'none'}"
        )
    if fields.get("currency", currency) != currency:
        raise ValueError(
            f"amount: {words} is in another currency than {fields['currency']}. Name one of them"
        )
    return {**fields, "amount": int(whole + rest.ljust(digits, "0")), "currency": currency}


def _is_one(currency: str) -> None:
    if currency not in _DECIMALS:
        raise ValueError(f"{currency} is no currency that ISO 4217 has.{nearest(currency, _DECIMALS)}")


Currency: TypeAlias = Annotated[str, Field(pattern=r"^[a-z]{3}$", examples=["eur"]), WhenNew(_is_one)]
"""The code of a currency in small letters, as Stripe has it."""


def _whole(given: Any) -> None:
    """Refuse what could be meant in two ways: 42.00 is 42 to a computer, which is 0.42 EUR."""
    if isinstance(given, bool) or not isinstance(given, int):
        raise ValueError(
            f"{given} leaves open what is meant. Write the whole number of the currency's smallest unit, such as "
            "4200 for 42.00 EUR"
        )


WHOLE = WhenNew(_whole, first=True)
"""The rule for a field with an amount in the currency's smallest unit."""

Amount: TypeAlias = Annotated[int, Field(gt=0, le=99_999_999), WHOLE]
"""An amount that Stripe takes, in the currency's smallest unit."""
