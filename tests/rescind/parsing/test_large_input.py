"""A large input is accepted or refused at a cost that does not depend on how many of its items are wrong."""

from typing import Annotated

import pytest
from pydantic import BaseModel, BeforeValidator, model_validator

from rescind.cli import ExitCode, Stopped, validate_workflow_input

validated = []


def note(value):
    validated.append(value)
    return value


class Payout(BaseModel):
    """One item."""

    seller: str


class Payouts(BaseModel):
    """An input with a rule about its whole list."""

    count: int
    payouts: list[Annotated[Payout, BeforeValidator(note)]]

    @model_validator(mode="after")
    def check_count(self):
        assert self.count == len(self.payouts)
        return self


def validate(payouts):
    validated.clear()
    return validate_workflow_input({"count": len(payouts), "payouts": payouts}, Payouts, source="file")


def test_long_valid_list_is_accepted_although_its_start_alone_is_invalid():
    assert len(validate([{"seller": "ada"}] * 5000).payouts) == 5000


@pytest.mark.parametrize("valid", [0, 150])
def test_list_of_wrong_items_is_refused_by_its_start(valid):
    with pytest.raises(Stopped, match=rf"payouts\.{valid}\.seller"):
        validate([{"seller": "ada"}] * valid + [{}] * 100_000)
    assert len(validated) < 10_000


def test_input_that_temporal_could_not_take_is_refused_unvalidated():
    with pytest.raises(Stopped, match="limit is 1500000") as raised:
        validate([{"seller": "a" * 2_000_000}])
    assert (raised.value.code, validated) == (ExitCode.BAD_INPUT, [])
