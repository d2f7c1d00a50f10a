"""Only a person at a terminal answers a command's question."""

from pathlib import Path

import pytest
import typer

from rescind import cli
from rescind.cli._confirmation import require_confirmation
from tests.support.commands import invoke


@pytest.mark.parametrize(
    ("typed", "is_terminal", "code"), [("y", True, 0), ("n", True, 2), ("y", False, 2), ("n", False, 2)]
)
def test_only_a_yes_on_a_terminal_confirms(typed: str, is_terminal: bool, code: int) -> None:
    app = typer.Typer()

    @app.command()
    def undo() -> None:
        require_confirmation("Undo it?")

    assert invoke(app, stdin=f"{typed}\n", is_terminal=is_terminal).code == code


def test_no_command_has_a_prompt_of_its_own() -> None:
    modules = Path(cli.__file__).parent.glob("*.py")
    assert [each.name for each in modules if "typer.confirm" in each.read_text()] == ["_confirmation.py"]
