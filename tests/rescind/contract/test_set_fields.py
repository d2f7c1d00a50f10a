"""`SetFields` compares the named fields as values of their own types, and keeps its stored form."""

import json
import math
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from typing import Annotated
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, Field, PlainSerializer
from pydantic_core import to_jsonable_python

from rescind import Absent, SetFields, Unknown
from rescind.evidence import Conflict

NOON = datetime(2027, 3, 1, 12, tzinfo=UTC)
NEPAL = timezone(timedelta(hours=5, minutes=45))
REPEATED_HOUR = datetime(2027, 10, 31, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
ID = UUID(int=0xABC)


class Plan(Enum):
    """An enum with text values."""

    FREE = "free"
    GOLD = "gold"


@dataclass
class Price:
    """A nested value."""

    amount: Decimal


class Member(BaseModel):
    """A record with an alias, a serializer and values that JSON cannot hold."""

    fee: Decimal = Field(serialization_alias="monthlyFee")
    cents: Annotated[Decimal, PlainSerializer(lambda value: int(value * 100), when_used="json")] = Decimal(1)
    photo: bytes = b"\x89PNG"
    score: float = math.nan


def store(fields):
    text = json.dumps(fields.model_dump(mode="json"), allow_nan=False)
    return SetFields.model_validate_json(text)


@pytest.mark.parametrize(
    ("was", "wanted", "stored", "other"),
    [
        (Decimal("10.00"), Decimal("12.5"), Decimal("12.50"), Decimal("12.51")),
        (Decimal("10.00"), 12.1, Decimal("12.10"), Decimal("NaN")),
        (None, Decimal("1E+2"), Decimal(100), "100"),
        (1.0, Decimal("12.10"), 12.1, 12.100000000000001),
        (math.inf, math.nan, math.nan, None),
        ("10", "12.5", "12.5", "12.50"),
        ("", "2027-03-01T12:00:00Z", "2027-03-01T12:00:00Z", "2027-03-01T12:00:00+00:00"),
        (None, NOON.astimezone(NEPAL), NOON, NOON.replace(tzinfo=None)),
        (NOON, REPEATED_HOUR.astimezone(UTC), REPEATED_HOUR, REPEATED_HOUR.replace(fold=0)),
        (date(2027, 1, 1), "2027-01-02", date(2027, 1, 2), date(2027, 1, 3)),
        (timedelta(0), "PT24H", timedelta(days=1), timedelta(days=2)),
        (UUID(int=1), ID.hex.upper(), ID, UUID(int=2)),
        (b"\xff", b"\x89PNG", memoryview(b"\x89PNG"), b"\x89"),
        (b"old", b"new", bytearray(b"new"), b"\xff"),
        (Plan.FREE, Plan.GOLD, "gold", "GOLD"),
        ([], (Price(Decimal("1.5")),), [{"amount": Decimal("1.50")}], [{"amount": "1.50"}]),
        ({}, {1: [NOON.astimezone(NEPAL), b"\xff"]}, {1: [NOON, b"\xff"]}, {1: [NOON]}),
        (set(), [2, 1], {1, 2}, [1, 2]),
        ("12", 12, 12, 13),
    ],
)
def test_value_as_the_provider_stores_it_is_restored_and_another_is_a_conflict(was, wanted, stored, other):
    unrelated = {"photo": b"\x89PNG", "handle": object()}
    fields = store(SetFields.of({"x": was, **unrelated}, x=wanted))
    assert fields.changes
    assert fields.missing_from({"x": stored, **unrelated}) is None
    assert fields.back({"x": stored, **unrelated}) == fields.was
    assert fields.back({"x": was}) == {}
    assert isinstance(fields.missing_from({"x": other}), Unknown)
    with pytest.raises(Conflict):
        fields.back({"x": other})


@pytest.mark.parametrize(
    ("was", "wanted", "changes"),
    [
        (Decimal("12.50"), Decimal("12.5"), False),
        (NOON, NOON.astimezone(NEPAL), False),
        (math.nan, math.nan, False),
        ("12.50", "12.5", True),
        ("12.50", Decimal("12.5"), True),
        (12, "12", True),
    ],
)
def test_changes_compares_values_and_survives_storage(was, wanted, changes):
    assert store(SetFields.of({"x": was}, x=wanted)).changes is changes


def test_stored_form_and_returned_values_are_those_of_earlier_releases():
    old = {"fee": Decimal("10.00"), "at": NOON, "id": ID, "plan": Plan.FREE, "raw": b"a", "map": {1: (2.5,)}}
    new = {"fee": Decimal("12.5"), "at": None, "id": None, "plan": Plan.GOLD, "raw": b"b", "map": Price(1)}
    released = {"was": to_jsonable_python(old), "left": to_jsonable_python(new)}
    fields = SetFields.model_validate(released)
    assert SetFields.of(old, **new).model_dump(mode="json") == released
    assert (fields.left, fields.back(new)) == (released["left"], released["was"])
    assert fields.missing_from(old) == Absent()


def test_binary_data_is_returned_as_bytes():
    fields = store(SetFields.of({"photo": b"\xff"}, photo=b"\x89PNG"))
    assert (fields.left, fields.back({"photo": b"\x89PNG"})) == ({"photo": b"\x89PNG"}, {"photo": b"\xff"})


def test_model_is_read_by_alias_and_with_its_own_serializers():
    fields = store(SetFields.of(Member(fee=10), monthlyFee=Decimal("12.5"), cents=200, score=1.0))
    back = fields.back(Member(fee="12.50", cents=2, score=1))
    assert math.isnan(back.pop("score"))
    assert back == {"monthlyFee": "10", "cents": 100}
    with pytest.raises(Conflict):
        fields.back(Member(fee="12.50", cents=200, score=1))
    assert SetFields.of(Member(fee=10), photo=b"").was == {"photo": b"\x89PNG"}


def test_unknown_field_raises_key_error():
    for resource in ({"fee": 1}, Member(fee=1), Price(1)):
        with pytest.raises(KeyError):
            SetFields.of(resource, missing=1)
