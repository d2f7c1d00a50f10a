"""`--version`, the grouping of `--help`, and what all commands have in common."""

import re
from collections.abc import Iterator
from importlib import metadata
from typing import Any

import pytest
import typer

import starter
from rescind.cli._app import app
from rescind.cli._options import HelpPanel
from rescind.cli._overview import create_overview_app
from tests.support.commands import invoke

SHARED_PANELS = [HelpPanel.INSPECT, HelpPanel.APPROVE, HelpPanel.RECOVER, HelpPanel.MAINTAIN]
SERVERS_AND_GENERATORS = {"init", "dev", "mcp", "console"}


def test_version_option_prints_installed_version() -> None:
    """`--version` prints the installed version and needs no command."""
    version = metadata.version("rescind")
    result = invoke(app, "--version")
    assert (result.code, result.out) == (0, f"rescind {version}\n")


@pytest.mark.parametrize("arguments", [[], ["--help"], ["--version"]])
def test_overview_matches_the_commands(arguments: list[str]) -> None:
    """If this fails, update the summaries in rescind/cli/_overview.py."""
    overview, full = (invoke(program, *arguments) for program in (create_overview_app(), app))
    assert overview == full


@pytest.mark.parametrize(
    ("program", "first_panels"),
    [(app, [HelpPanel.DEVELOP]), (starter.app, ["Run example workflows", HelpPanel.RUN])],
)
def test_help_is_grouped_by_task(program: typer.Typer, first_panels: list[str]) -> None:
    """Every command is in a panel, the alias `desk` is hidden, and flags are shown without a value."""
    output = invoke(program, "--help").out
    assert re.findall(r"╭─ (.+?) ─", output) == ["Options", *first_panels, *SHARED_PANELS]
    assert "│ unresolved " in output
    assert "desk" not in output
    assert (
        "<bool>"
        not in output + invoke(program, "undo", "--help").out + invoke(app, "ledger", "purge", "--help").out
    )


def list_commands(command: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    if not hasattr(command, "commands"):
        yield path, command
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from list_commands(subcommand, (*path, name))


def test_every_command_that_reports_has_json() -> None:
    commands = list_commands(typer.main.get_command(app))
    without = {
        " ".join(path) for path, command in commands if not any("--json" in p.opts for p in command.params)
    }
    assert without == SERVERS_AND_GENERATORS
