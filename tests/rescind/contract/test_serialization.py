"""A tool's models as JSON: what is read back is what was written, and it is the same in every process."""

import os
import subprocess
import sys
from collections.abc import Mapping
from typing import Any

import pytest
from pydantic import AliasChoices, BaseModel, ConfigDict, Field, Json, RootModel, computed_field
from pydantic.alias_generators import to_camel
from pydantic_core import to_json

from rescind import Request, Result
from rescind._core.contract._serialization import (
    dump_request,
    find_round_trip_problems,
    request_digest,
    strip_computed_fields,
)


class Guests(RootModel[frozenset[str]]):
    """A model that is a set."""


class Table(BaseModel):
    """A part of a request, with names of its own in JSON."""

    seats: frozenset[int] = Field(alias="seatNumbers")
    price: float = 1.5


class Invite(Request):
    """A request with all that models commonly have."""

    host: str = Field(alias="from")
    guests: Guests
    tables: dict[str, list[Table]]
    menu: Json[list[int]]
    either: int = Field(default=1, validation_alias=AliasChoices("either", "or"))

    @computed_field
    def size(self) -> int:
        """How many come."""
        return len(self.guests.root)


class Plain(Request):
    """A request whose names are its own in JSON, though it is also read by others."""

    model_config = ConfigDict(alias_generator=to_camel, populate_by_name=True)

    order_id: int
    notes: list[dict[str, float | None]]


INVITE = Invite.model_validate(
    {
        "from": "anna",
        "guests": Guests(frozenset({"bob", "carla", "dan", "eve", "fred"})),
        "tables": {"a": [Table(seatNumbers=frozenset({3, 1, 2}))]},
        "menu": "[1, 2]",
    }
)


def test_request_with_aliases_and_computed_fields_round_trips() -> None:
    """It comes back as it was, with its aliases, and without what is computed."""
    assert Invite.model_validate_json(to_json(dump_request(INVITE))) == INVITE


@pytest.mark.release
def test_sets_in_another_process() -> None:
    """Their order does not depend on the process, so that an approval and a retry are for the same request."""
    code = (
        "from tests.rescind.contract.test_serialization import INVITE, dump_request, request_digest;"
        "print(request_digest('a.b', dump_request(INVITE)))"
    )
    told = {
        subprocess.run(
            [sys.executable, "-c", code],
            env=os.environ | {"PYTHONHASHSEED": seed},
            capture_output=True,
            text=True,
            check=True,
        ).stdout.strip()
        for seed in ("1", "2")
    }
    assert told == {request_digest("a.b", dump_request(INVITE))}


def test_request_without_sets_serializes_to_unchanged_bytes() -> None:
    """It is written as it always was, byte for byte: retries that are under way have its digest."""
    request = Plain(order_id=7, notes=[{"b": 1.0, "a": None}])
    assert to_json(dump_request(request)) == b'{"order_id":7,"notes":[{"b":1.0,"a":null}]}'


def test_computed_fields_are_stripped_from_stored_result() -> None:
    """It can be read without them."""
    assert strip_computed_fields(Invite, {"from": "a", "size": 5, "tables": {}}) == {
        "from": "a",
        "tables": {},
    }


class Told(Result):
    """A result that is written under another name than it is read by."""

    order: int = Field(default=1, serialization_alias="orderId")


class Hidden(Result):
    """A result of which a part is not written."""

    order: int = Field(default=1, exclude=True)


class Packed(Result):
    """A result whose bytes are written in a way in which they are not read."""

    model_config = ConfigDict(ser_json_bytes="base64")

    order: bytes = b""


class Seated(Result):
    """A result with a key that JSON has as one text."""

    seats: Mapping[tuple[int, int], str] = {}


@pytest.mark.parametrize(
    ("model", "instead"),
    [
        (Seated, "a list of models"),
        (Told, "use alias=..."),
        (Hidden, "remove exclude=True"),
        (Packed, "set ser_json_bytes and val_json_bytes"),
    ],
)
def test_result_model_that_cannot_round_trip_is_reported_with_remedy(model: Any, instead: str) -> None:
    """It is refused at the tool's declaration, also deep in another, and the refusal says what to write instead."""
    [problem] = find_round_trip_problems(model, "result")
    assert instead in problem

    class Outer(Result):
        inner: dict[str, list[model]]

    assert [*find_round_trip_problems(Outer, "result")] == [problem]
    assert [*find_round_trip_problems(Invite, "request")] == []
