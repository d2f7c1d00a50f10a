"""Options and help panels that several commands share."""

import getpass
import json
from collections.abc import Callable
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any, TypeAlias

import typer
from typer.core import TyperGroup

from rescind._operator._errors import ExitCode, Stopped

SagaArgument: TypeAlias = Annotated[
    str, typer.Argument(metavar="SAGA", description="Workflow ID or full saga ID.")
]
JsonOption: TypeAlias = Annotated[bool, typer.Option("--json", description="Print JSON.")]
WhoOption: TypeAlias = Annotated[
    str | None,
    typer.Option(
        description="Your name, for the journal. A verified identity replaces it. Default: your login name."
    ),
]
KeyOption: TypeAlias = Annotated[
    Path | None,
    typer.Option(
        description="SSH key that signs the decision. Default: RESCIND_SSH_KEY, then the keys in ~/.ssh."
    ),
]
PreApproveOption: TypeAlias = Annotated[
    list[str] | None, typer.Option(description="Irreversible tool that may run without approval. Repeatable.")
]
NoteOption: TypeAlias = Annotated[str | None, typer.Option(description="Comment for the journal.")]


class HelpPanel(StrEnum):
    """The command groups of `--help`, in display order."""

    DEVELOP = "Get started"
    RUN = "Run plans and agents"
    INSPECT = "Inspect sagas"
    APPROVE = "Approve irreversible steps"
    RECOVER = "Undo and reconcile"
    MAINTAIN = "Maintain the deployment"


class CommandGroup(TyperGroup):
    """Shows flags without the `<bool>` that Typer adds in help, which suggests that they take a value."""

    def get_params(self, ctx: Any) -> list[Any]:
        """Return the group's own options."""
        return _hide_flag_types(super().get_params(ctx))

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        """Return a subcommand, or None."""
        if command := super().get_command(ctx, cmd_name):
            _hide_flag_types(command.get_params(ctx))
        return command


def _hide_flag_types(params: list[Any]) -> list[Any]:
    for param in params:
        if getattr(param, "is_flag", False):
            param.metavar = ""
    return params


def parse_option[ValueT](parse: Callable[[str], ValueT], text: str, option: str) -> ValueT:
    """Parse an option's value, and turn a `ValueError` into a usage error."""
    try:
        return parse(text)
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint=option) from None


def print_json(value: object) -> None:
    """Print the result of a command that was given `--json`."""
    typer.echo(json.dumps(value, indent=2))


def get_login_name() -> str:
    """Return the current user's login name, or raise `Stopped` if it is unknown."""
    try:
        return getpass.getuser()
    except OSError, KeyError:
        message = "Cannot determine your login name. Nothing was sent. Pass --who."
        raise Stopped(message, ExitCode.BAD_INPUT) from None
