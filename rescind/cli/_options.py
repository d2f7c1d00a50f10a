"""Options and help panels that several commands share."""

import getpass
from collections.abc import Awaitable, Callable
from enum import StrEnum
from typing import Annotated, TypeAlias

import typer

from rescind.cli._connection import Server
from rescind.cli._exit import ExitCode, Stopped

ServerConnector: TypeAlias = Callable[[], Awaitable[Server]]
"""Connects to Temporal. Raises `Stopped` if the server is unreachable."""

SagaArgument: TypeAlias = Annotated[str, typer.Argument(metavar="SAGA", help="Workflow ID or full saga ID.")]
JsonOption: TypeAlias = Annotated[bool, typer.Option("--json", help="Print JSON.")]
WhoOption: TypeAlias = Annotated[
    str | None, typer.Option(help="Name for the journal. Default: your login name.")
]
NoteOption: TypeAlias = Annotated[str | None, typer.Option(help="Comment for the journal.")]


class HelpPanel(StrEnum):
    """The command groups of `--help`, in display order."""

    DEVELOP = "Get started"
    RUN = "Run plans and agents"
    INSPECT = "Inspect sagas"
    APPROVE = "Approve irreversible steps"
    RECOVER = "Undo and reconcile"
    MAINTAIN = "Maintain the deployment"


def get_login_name() -> str:
    """Return the current user's login name, or raise `Stopped` if it is unknown."""
    try:
        return getpass.getuser()
    except (OSError, KeyError):
        raise Stopped(
            "Cannot determine your login name. Nothing was sent. Pass --who.", ExitCode.BAD_INPUT
        ) from None
