"""Compares the names, defaults, commands and flags in api.md and cli.md with the source."""

import ast
import importlib
import inspect
import re
from collections.abc import Iterator
from typing import Any

import pytest
import typer.main

import rescind
from docs._ext.api_list import is_internal_member
from rescind import Saga, SagaReport, Tool, testing, undoable
from rescind._core.contract._activity_checks import list_option_names
from rescind._core.protocol._report import Record
from rescind.cli import ExitCode
from rescind.cli._app import app
from rescind_dev import _pytest_plugin
from tests.docs.pages import text

API, CLI = text("docs/api.md"), text("docs/cli.md")
OPTION = re.compile(r"^- `(\w+)`(?: \(`([^`]+)`\))?", re.MULTILINE)


def read_section(heading: str) -> str:
    """Return the part of api.md below a heading, with its subsections."""
    level = heading.partition(" ")[0]
    return re.split(rf"\n#{{1,{len(level)}}} ", API.split(f"\n{heading}\n")[1])[0]


def list_parameters(function: Any) -> dict[str, Any]:
    return {name: item.default for name, item in inspect.signature(function).parameters.items()}


TOOL_DEFAULTS = dict.fromkeys(list_option_names(Tool)) | {
    name: field.default for name, field in Tool.model_fields.items()
}


def test_listed_imports_exist() -> None:
    rows = re.findall(r"^\| `([\w.]+)` \| (.+) \|$", API, re.MULTILINE)
    assert rows
    for module, names in rows:
        assert set(re.findall(r"`(\w+)`", names)) <= set(importlib.import_module(module).__all__)


def test_tool_options_exist_and_have_the_listed_defaults() -> None:
    options, defaults = dict(OPTION.findall(read_section("## `Tool`"))), TOOL_DEFAULTS
    assert options
    assert options.keys() <= defaults.keys()
    for name, default in options.items():
        if default and name != "name":
            assert (
                eval(default, {key: getattr(rescind, key) for key in ("Retries", "Risk")}) == defaults[name]
            )


def test_no_option_is_missing() -> None:
    assert set(re.findall(r"`(\w+)`", read_section("### Arguments"))) == list_parameters(Saga).keys() - {
        "tell"
    }
    in_docstring = set(re.findall(r"^    ([a-z_]+): ", inspect.getdoc(undoable) or "", re.MULTILINE))
    expected = (in_docstring | list_parameters(undoable).keys()) - {"do", "options"}
    named = set(re.findall(r"`([a-z_]+)`", read_section("## `undoable`"))) - {"undoable", "timedelta"}
    assert expected <= named <= expected | TOOL_DEFAULTS.keys() | {"execute_activity"}


@pytest.mark.parametrize("subject", [undoable, Saga])
def test_help_opens_with_code_from_a_taught_program(subject: Any) -> None:
    """Other tests run the README's program and the quick start's workflow."""
    programs = text("README.md") + text("rescind/cli/project/workflow.py.txt")
    taught = {line.partition("#")[0].strip() for line in programs.splitlines()}
    opening, *example, closing = inspect.cleandoc(subject.__doc__).split("\n\n")[1].splitlines()
    assert (opening, closing) == ("```python", "```")
    assert {line.strip() for line in example} <= taught


def test_methods_and_functions_have_the_listed_parameters() -> None:
    methods = read_section("### Methods")
    members = {
        name
        for name, member in vars(Saga).items()
        if not (name.startswith("_") or is_internal_member(member))
    }
    calls = re.findall(r"`(?:await )?(\w+\(.*?\))`", methods)
    assert {call.partition("(")[0] for call in calls} == members
    for source in re.findall(r"`await (\w+\(.*?\))`", API):
        call: Any = ast.parse(source, mode="eval").body
        owner = next(owner for owner in (Saga, rescind, testing) if hasattr(owner, call.func.id))
        parameters = [name for name in list_parameters(getattr(owner, call.func.id)) if name != "self"]
        listed = [argument.id for argument in call.args] + [keyword.arg for keyword in call.keywords]
        assert listed == parameters[: len(listed)]


def test_report_fields_and_fixtures_exist() -> None:
    items = read_section("## Reports").partition("\n- ")[2]
    assert set(re.findall(r"`(\w+)`", items)) <= {
        *SagaReport.model_fields,
        *dir(SagaReport),
        *Record.model_fields,
    }
    fixtures = {name for name in vars(_pytest_plugin) if name.startswith("rescind_")}
    assert set(re.findall(r"`(rescind_\w+)`", API)) == fixtures


def iter_commands(group: Any, prefix: str = "") -> Iterator[tuple[str, set[str]]]:
    """Yield each command with its flags."""
    for name, command in group.commands.items():
        if hasattr(command, "commands"):
            yield from iter_commands(command, f"{name} ")
        else:
            yield prefix + name, {flag for parameter in command.params for flag in parameter.opts}


def test_every_command_is_listed_with_flags_that_it_has() -> None:
    commands = dict(iter_commands(typer.main.get_command(app)))
    cells = re.findall(r"^\| .+ \| (`.+`) \|$", CLI, re.MULTILINE)
    assert set(re.findall(r"`([\w ]+)`", " ".join(cells))) == commands.keys()
    assert set(re.findall(r"--\w[\w-]*", CLI)) <= {"--help"}.union(*commands.values())
    (exceptions,) = re.findall(r"Every command except (.+) takes `--json`", CLI)
    assert set(re.findall(r"`(\w+)`", exceptions)) == {
        name for name in commands if "--json" not in commands[name]
    }


def test_every_exit_code_is_listed() -> None:
    assert [int(code) for code in re.findall(r"^\| (\d+) \|", CLI, re.MULTILINE)] == list(ExitCode)
