"""The command that shows and exports the catalogue."""

import json

import pytest

from rescind.cli import ExitCode
from tests.rescind.cli.toy_program import app
from tests.rescind.toy_world import TOOLS
from tests.support.commands import invoke
from tests.support.forked import CommandResult


def run(*words: str) -> CommandResult:
    return invoke(app, "tools", *words, environment={"COLUMNS": "200"})


def test_table_shows_class_risk_undo_and_description_of_each_tool() -> None:
    """Each tool with its class, its risk and its undo, and below it what it does and lacks."""
    lines = run().out.splitlines()
    at = next(number for number, line in enumerate(lines) if line.startswith("toy.tell_world"))
    assert lines[at].split(maxsplit=3)[1:] == ["irreversible", "high", "none; needs approval"]
    assert lines[at + 1].strip() == "Say something; it can't be unsaid. Checked before the call."
    at = next(number for number, line in enumerate(lines) if line.startswith("toy.make_blind"))
    assert (
        lines[at + 2].strip()
        == "It has no lookup: a call whose reply is lost must be resolved by an operator."
    )
    assert next(line for line in lines if line.startswith("toy.count_things")).endswith("not needed")


def test_json_output_lists_named_tools_in_order_with_schemas() -> None:
    """All facts and both schemas, for the tools that are named, in that order."""
    found = json.loads(run("--json", "toy.tell_world", "toy.make_thing").out)
    assert [(each["name"], each["class"]) for each in found] == [
        ("toy.tell_world", "irreversible"),
        ("toy.make_thing", "compensatable"),
    ]
    assert [each["is_checked"] for each in found] == [True, True]
    assert found[0]["request"]["required"] == ["world", "name"]
    assert "note" in found[0]["result"]["properties"]


@pytest.mark.parametrize(
    ("form", "key"), [("openai", "function"), ("anthropic", "input_schema"), ("mcp", "_meta")]
)
def test_format_option_exports_every_tool_in_host_format(form: str, key: str) -> None:
    """A list of definitions as that kind of host takes them."""
    found = json.loads(run("--format", form).out)
    assert len(found) == len(TOOLS)
    assert all(key in each for each in found)


def test_unknown_tool_is_rejected_with_nearest_names() -> None:
    """It is bad input, and the nearest names are told."""
    ran = run("toy.make_think")
    assert ran.code == ExitCode.BAD_INPUT
    assert "Nearest: toy.make_thing" in ran.err
