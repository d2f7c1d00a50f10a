"""What several commands are given, and what they say of it in their help."""

import getpass
from collections.abc import Awaitable, Callable
from typing import Annotated, TypeAlias

import typer

from rescind.cli._connection import Server
from rescind.cli._exit import ExitCode, Stopped

Connect: TypeAlias = Callable[[], Awaitable[Server]]
"""Connects to Temporal as the application does; raises `Stopped` when nobody answers."""


Saga: TypeAlias = Annotated[
    str, typer.Argument(metavar="SAGA", help="The workflow's id, or the saga's full id.")
]


AsJson: TypeAlias = Annotated[bool, typer.Option("--json", help="Print JSON for programs.")]


Who: TypeAlias = Annotated[
    str | None, typer.Option(help="Who says it, for the journal; by default your login name.")
]


Note: TypeAlias = Annotated[str | None, typer.Option(help="What was done, or why.")]


def login() -> str:
    """The login name of who gives the command.

    Raises:
        Stopped: It is not known.
    """
    try:
        return getpass.getuser()
    except (OSError, KeyError):
        raise Stopped(
            "Your login name is not known, so nobody can see who says it. Nothing was sent. Give --who.",
            ExitCode.BAD_INPUT,
        ) from None
