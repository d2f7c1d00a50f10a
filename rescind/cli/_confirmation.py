"""Asks the questions of every command. Only a terminal can answer one, because nobody reads a pipe's preview."""

import sys

import typer

from rescind._operator._errors import ExitCode, Stopped

_NO_TERMINAL = (
    "Cannot ask for confirmation: standard input is not a terminal. Nothing was changed. Add --yes."
)


def require_terminal(refusal: str | None = None) -> None:
    """Raise `Stopped` if no question could be answered. `refusal` replaces the advice to add `--yes`."""
    if not sys.stdin.isatty():
        raise Stopped(refusal or _NO_TERMINAL, ExitCode.BAD_INPUT)


def require_confirmation(question: str, *, refusal: str | None = None) -> None:
    """Raise `Stopped`, with `refusal` if it is given, unless a person answers yes on a terminal.

    The question goes to standard error, so that it is seen if the output is redirected. The call blocks, so a command
    that also runs a worker makes it in a thread.
    """
    require_terminal(refusal)
    if not typer.confirm(question, err=True):
        raise Stopped(refusal or "Nothing was changed.", ExitCode.BAD_INPUT)
