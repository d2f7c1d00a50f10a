"""Options and help panels that several commands share."""

import getpass
from enum import StrEnum
from pathlib import Path
from typing import Annotated, TypeAlias

import typer

SagaArgument: TypeAlias = Annotated[str, typer.Argument(metavar="SAGA", help="Workflow ID or full saga ID.")]
JsonOption: TypeAlias = Annotated[bool, typer.Option("--json", help="Print JSON.")]
WhoOption: TypeAlias = Annotated[
    str | None,
    typer.Option(help="Name for the journal, unless the worker verifies one. Default: your login name."),
]
KeyOption: TypeAlias = Annotated[
    Path | None,
    typer.Option(help="SSH key that signs the decision. Default: RESCIND_SSH_KEY, then the keys in ~/.ssh."),
]
PreApproveOption: TypeAlias = Annotated[
    list[str] | None, typer.Option(help="Irreversible tool that may run without approval. Repeatable.")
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
        from rescind.cli._exit import ExitCode, Stopped  # noqa: PLC0415  (`rescind --help` imports this module)

        message = "Cannot determine your login name. Nothing was sent. Pass --who."
        raise Stopped(message, ExitCode.BAD_INPUT) from None
