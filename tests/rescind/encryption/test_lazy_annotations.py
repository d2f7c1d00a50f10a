"""Marks are found in annotations that Python evaluates on demand."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from pydantic import BaseModel

from rescind import ResponseOnly, Result, Sensitive
from rescind._core.contract._models import find_response_only_names
from rescind._core.contract._sensitive import find_sensitive_names

if TYPE_CHECKING:
    from decimal import Decimal


class Issued(BaseModel):
    """Names a model that is defined further down."""

    card: Card


NAMES_BEFORE_THE_CARD = find_sensitive_names(Issued)


class Card(BaseModel):
    """Has the secret."""

    number: Sensitive[str]


@dataclass
class Payout:
    """Names a type that only a type checker imports."""

    amount: Decimal
    iban: Sensitive[str]


type Note = ResponseOnly[str | None]


class Sent(Result):
    """Has a mark behind an alias."""

    id: str
    note: Note = None


def test_model_that_is_defined_later_counts_although_an_earlier_search_missed_it():
    assert (NAMES_BEFORE_THE_CARD, find_sensitive_names(Issued)) == ((), ("number",))


def test_annotation_that_cannot_be_evaluated_hides_no_other_mark():
    assert find_sensitive_names(Payout) == ("iban",)


def test_response_only_mark_counts_behind_an_alias():
    assert find_response_only_names(Sent) == {"note"}
