"""`starter.py start` fits its input to the workflow's parameters, or starts nothing and names the fix."""

from dataclasses import dataclass
from datetime import date
from pathlib import Path
from uuid import UUID, uuid4

import pytest
from pydantic import BaseModel, Field, SecretStr

import starter
from command_line._workflow_arguments import read_arguments
from rescind.cli import ExitCode, Stopped, read_input
from tests.support.commands import invoke
from tests.support.forked import ROOT
from workflows.book_trip import BookTrip, Trip


@dataclass
class Stay:
    """A dataclass with a default."""

    guest: str
    day: date
    nights: int = 1


class Login(BaseModel):
    """A model whose dump differs from its input."""

    user_name: str = Field(alias="userName")
    password: SecretStr | None = None


class Runs:
    """Run methods with each kind of signature."""

    def nothing(self) -> None: ...
    def text(self, name: str) -> None: ...
    def stay(self, stay: Stay) -> None: ...
    def login(self, login: Login) -> None: ...
    def items(self, items: list[int]) -> None: ...
    def several(self, schema: str, cents: int = 5) -> None: ...
    def optional(self, stay: Stay | None = None) -> None: ...
    def untyped(self, value) -> None: ...
    def custom(self, value: Runs) -> None: ...


@pytest.mark.parametrize(
    ("run", "inputs", "arguments"),
    [
        (Runs.nothing, [], []),
        (Runs.nothing, ["{}"], []),
        (Runs.text, ['"Ada"'], ["Ada"]),
        (Runs.items, ["[1, 2]"], [[1, 2]]),
        (Runs.several, ['["a"]'], ["a", 5]),
        (Runs.several, ['{"cents": 7, "schema": "a"}'], ["a", 7]),
        (Runs.optional, [], [None]),
        (Runs.untyped, ['{"a": 1}'], [{"a": 1}]),
        (Runs.custom, ['{"a": 1}'], [{"a": 1}]),
        (
            Runs.stay,
            ['{"guest": "A", "day": "2099-01-10"}'],
            [{"guest": "A", "day": "2099-01-10", "nights": 1}],
        ),
        (Runs.login, ['{"userName": "a"}'], [{"userName": "a", "password": None}]),
        (Runs.login, ['{"userName": "a", "password": "b"}'], [{"userName": "a", "password": "b"}]),
    ],
)
def test_input_becomes_one_argument_for_each_parameter(run, inputs: list, arguments: list) -> None:
    assert read_arguments("Flow", run, inputs).values == arguments


@pytest.mark.parametrize(
    ("run", "inputs", "hint"),
    [
        (Runs.nothing, ["1"], "omit --input"),
        (Runs.nothing, ['{"a": 1}'], "omit --input"),
        (Runs.text, [], "--input or --file"),
        (Runs.text, [""], "empty"),
        (Runs.text, ["Ada"], "double quotes"),
        (Runs.text, ['{"name": "Ada"}'], "without that name"),
        (Runs.text, ['"Ada"', Path("a.json")], "either"),
        (Runs.text, [Path("missing.json")], "missing.json"),
        (Runs.stay, [], "guest, day, nights"),
        (Runs.login, [], "userName, password"),
        (Runs.stay, ["stay.json"], "use --file"),
        (Runs.stay, ["{guest:Ada}"], "single quotes"),
        (Runs.stay, ['{"guest": "A"}'], "stay.day"),
        (Runs.stay, ['{"guest": "A", "day": "2099-01-10",\n"nigths": 2}'], "line 2"),
        (Runs.stay, ['{"guest": "A", "day": "2099-01-10", "nights": 2.5}'], "2.5"),
        (Runs.several, ['"a"', "7"], "an array"),
        (Runs.several, ['["a", 1, 2]'], "`cents: int`"),
        (Runs.several, ['["a", 42.00]'], "42.00"),
    ],
)
def test_unfit_input_is_rejected_with_its_fix(run, inputs: list, hint: str) -> None:
    with pytest.raises(Stopped) as stopped:
        read_arguments("Flow", run, inputs)
    assert stopped.value.code is ExitCode.BAD_INPUT
    assert hint in str(stopped.value)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_file_is_read_as_the_trip_command_reads_it(encoding: str, tmp_path: Path) -> None:
    original, saved = ROOT / "workflows/paid_trip.json", tmp_path / "trip.json"
    saved.write_text(original.read_text(), encoding=encoding, newline="\r\n")
    assert read_arguments("BookTrip", BookTrip.run, [saved]).values == [
        read_input(original, Trip).model_dump(mode="json")
    ]


def test_same_input_gets_the_same_id_despite_a_generated_default() -> None:
    class Order(BaseModel):
        item: str
        id: UUID = Field(default_factory=uuid4)

    def run(self, order: Order) -> None: ...

    first, second, other = (read_arguments("Flow", run, [f'{{"item": "{item}"}}']) for item in "aab")
    assert first.digest == second.digest != other.digest


def test_unknown_type_names_the_known_ones_and_where_to_register(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("command_line._start_command.find_local_services", lambda: None)
    ran = invoke(starter.app, "start", "book_trip")
    assert ran.code == ExitCode.BAD_INPUT
    assert all(word in ran.err for word in ("BookTrip", "FulfilOrder", "WORKFLOWS"))
