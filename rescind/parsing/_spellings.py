"""Converts other spellings of a value to the standard one. A spelling that has two meanings is left as it is."""

import json
import math
import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import date
from decimal import Decimal

from pydantic import JsonValue

from rescind.parsing._json import from_json
from rescind.parsing._schema_walker import Schema

_BOOLEANS = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}

_NUMBER = re.compile(r"[-+]?(0?[0-9]|[1-9][0-9]{1,14})(\.(?![0-9]{3}$)[0-9]+)?")
"""Excludes 010, which may be octal, and 1.000, which may be a thousand."""

MONEY_NAME = re.compile(
    r"(\b|_|(?=[A-Z]))(?i:amount|balance|budget|cent|charge|cost|credit|debit|deposit|discount|fare|fee|minor|money"
    r"|paid|pay|pence|price|refund|rent|salary|subtotal|sum|tax|tip|total|value)"
)

_RATE_WORDS = frozenset({"discount", "discounts", "tax"})
_COUNT_OR_ID_WORDS = frozenset({"count", "quantity", "qty", "id", "ids"})
_TIME_UNITS = frozenset({"minutes", "hours", "nights", "days", "weeks", "months", "years"})
_NUMBER_WORD = re.compile(
    r"[0-9]+|one|two|three|four|five|six|seven|eight|nine|ten|eleven|twelve|[a-z]+teen"
    r"|(twen|thir|for|fif|six|seven|eigh|nine)ty|hundred"
)
_WORD = re.compile(r"[A-Z]+s?(?![a-z])|[A-Z]?[a-z]+|[0-9]+")
"""Splits `center_id`, `centerId` and `centerID` alike."""

_MONTHS = (
    "january", "february", "march", "april", "may", "june", "july", "august", "september", "october", "november",
    "december",
)  # fmt: skip
_YEAR = r"(?P<year>[12][0-9]{3})"
_MONTH = r"(?P<month>[a-z]{3,})"
_DAY = r"(?P<day>[0-9]{1,2})(st|nd|rd|th)?"
_GAP = r"[-/., ]+"
_DATE_FORMS = (
    rf"{_YEAR}{_GAP}(?P<month>[0-9]{{1,2}}|[a-z]{{3,}}){_GAP}{_DAY}",
    rf"{_DAY}( of)?{_GAP}{_MONTH}{_GAP}{_YEAR}",
    rf"{_MONTH}{_GAP}{_DAY}{_GAP}{_YEAR}",
)
"""The year comes first, or the month is a name. The order of 10/01/2099 depends on the country."""


def is_count_or_id(name: str) -> bool:
    """Return whether a name ends in a count or an ID, as `total_nights` does.

    Those endings are `count`, `quantity`, `qty`, `id`, `ids`, `nights`, and the units from `minutes` to `years`. So is
    `minors`, unless a word for money precedes it, as in `total_minors`. A name with `per` or `for`, or with a number
    before its unit, is not a count, because `price_for_two_nights` and `fee_30_days` are prices.
    """
    words = [word.lower() for word in _WORD.findall(name)]
    if not words or "per" in words or "for" in words:
        return False
    if words[-1] == "minors":  # children, but minor units in `amount_minors`
        return not MONEY_NAME.search(" ".join(words[:-1]))
    if words[-1] in _TIME_UNITS:
        return not any(map(_NUMBER_WORD.fullmatch, words))
    return words[-1] in _COUNT_OR_ID_WORDS


def is_rate(name: str, value: object, schemas: Sequence[Schema]) -> bool:
    """Return whether a field that is named like an amount holds a rate, as `discount: 0.1` does.

    A rate is a `float` below 1, in a field that declares a maximum of 1 or whose only word for money is `discount` or
    `tax`. So `fee: 0.5` and `total_tax: 0.5` are amounts. A `Decimal` field, which also takes text, holds no rate.
    """
    types = {schema.get("type") for schema in schemas}
    is_float_field = "number" in types and "string" not in types
    if not (is_float_field and isinstance(value, float) and abs(value) < 1):
        return False
    if any(schema.get("maximum", schema.get("exclusiveMaximum", math.inf)) <= 1 for schema in schemas):
        return True
    prefix, _, last_word = name.lower().rpartition("_")
    return last_word in _RATE_WORDS and not MONEY_NAME.search(prefix)


def suggests_amount(name: str, schemas: Sequence[Schema], *, has_currency: bool) -> bool:
    """Return whether an integer field may count cents, judging by its name or by a `currency` field beside it."""
    return bool(MONEY_NAME.search(name)) or (has_currency and not has_small_maximum(schemas))


def is_strict(schemas: Sequence[Schema]) -> bool:
    """Return whether an integer field itself declares that it takes no decimal."""
    return any(schema.get("strict") for schema in schemas)


def respell_scalar(
    value: JsonValue, typed: str, schemas: Sequence[Schema], *, may_be_amount: bool
) -> JsonValue:
    """Convert a value to the number or boolean that its field takes. `typed` is the value's source text.

    An integer field may count cents without declaring it, and 42.00 would then be read as 0.42. A decimal therefore
    stays as it is if the field `may_be_amount`, or if its own two places suggest an amount.
    A strict field takes no decimal.
    """
    if isinstance(value, bool) or not isinstance(value, str | float):
        return value
    types = {str(schema.get("type")) for schema in schemas}
    text = typed.strip()
    if "boolean" in types and text.lower() in _BOOLEANS:
        return _BOOLEANS[text.lower()]
    is_number = abs(value) < 1e15 if isinstance(value, float) else _NUMBER.fullmatch(text)
    if is_number and "number" in types:
        return float(text)
    if is_number and "integer" in types:
        number = Decimal(text)
        is_decimal = isinstance(value, float) or "." in text
        looks_like_amount = ".00" in text and not has_small_maximum(schemas)
        takes_no_decimal = may_be_amount or looks_like_amount or is_strict(schemas)
        return value if number != int(number) or (is_decimal and takes_no_decimal) else int(number)
    with suppress(ValueError):
        parsed = from_json(text)
        if json.dumps(parsed) == value and not isinstance(parsed, dict | list):  # such as null or 1e+20
            return parsed
    return value


def has_small_maximum(schemas: Sequence[Schema]) -> bool:
    """Return whether a field's limit is too low for an amount in cents."""
    return any(schema.get("maximum", schema.get("exclusiveMaximum", 1_001) - 1) < 1_000 for schema in schemas)


def respell_text(text: str, schemas: Sequence[Schema]) -> str:
    """Convert a date, an IBAN or a phone number, if the field's format or example says that it holds one.

    Raises:
        ValueError: The date does not exist.
    """
    examples = [str(example) for schema in schemas for example in schema.get("examples", ())]

    def has_example(pattern: str) -> bool:
        return any(re.fullmatch(pattern, example) for example in examples)

    if has_example(r"\d{4}-\d\d-\d\d") or any(schema.get("format") == "date" for schema in schemas):
        return _respell_date(text)
    compact = re.sub(r"[\s-]", "", text)
    if has_example(r"[A-Z]{2}\d\d[A-Z\d]{11,30}") and compact.isascii():
        return compact.upper().removeprefix("IBAN").removeprefix(":")
    return compact if has_example(r"\+\d{7,15}") else text


def _respell_date(text: str) -> str:
    words = " ".join(text.lower().split())
    if not (match := next(filter(None, (re.fullmatch(form, words) for form in _DATE_FORMS)), None)):
        return text
    month = next((n for n, name in enumerate(_MONTHS, 1) if name.startswith(match["month"])), match["month"])
    try:
        return date(int(match["year"]), int(month), int(match["day"])).isoformat()
    except ValueError:
        raise ValueError(f"{text} is not a valid date. Use YYYY-MM-DD, such as 2099-01-10") from None


def respell_list(value: JsonValue, items: Sequence[Schema]) -> JsonValue:
    """Put a single item in a list. Text with a separator is left, because it may be one item or several."""
    if isinstance(value, dict):
        is_item = bool(value) and any(value.keys() <= item.get("properties", {}).keys() for item in items)
    else:
        is_item = isinstance(value, int | float) or bool(re.fullmatch(r"[^\s,;|\[\]]+", str(value or "")))
    return [value] if is_item else value
