"""`--version` and the grouping of `--help`."""

import re
from importlib import metadata

import pytest
import typer
from typer.testing import CliRunner

import starter
from rescind.cli._main import app
from rescind.cli._options import HelpPanel

SHARED_PANELS = [HelpPanel.INSPECT, HelpPanel.APPROVE, HelpPanel.RECOVER, HelpPanel.MAINTAIN]


def test_version() -> None:
    """`--version` prints the installed version and needs no command."""
    version = metadata.version("rescind")
    result = CliRunner().invoke(app, ["--version"])
    assert (result.exit_code, result.output) == (0, f"rescind {version}\n")


@pytest.mark.parametrize(
    ("program", "first_panels"),
    [(app, [HelpPanel.DEVELOP]), (starter.app, ["Run example workflows", HelpPanel.RUN])],
)
def test_help_is_grouped_by_task(program: typer.Typer, first_panels: list[str]) -> None:
    """Every command is in a panel, and the alias `desk` is hidden."""
    output = CliRunner().invoke(program, ["--help"]).output
    assert re.findall(r"╭─ (.+?) ─", output) == ["Options", *first_panels, *SHARED_PANELS]
    assert "│ unresolved " in output
    assert "desk" not in output
