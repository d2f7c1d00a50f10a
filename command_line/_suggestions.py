"""Ends each input error of a command with a complete command that works against the fake services."""

import secrets
import threading
from collections.abc import Generator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

import typer
from typer.core import TyperCommand

from rescind.cli import ExitCode, Stopped

# `{name}` is new each time, because the starter refuses to repeat a workflow ID that has completed.
PROVISION_ARGUMENTS = "--name {name} --pre-approve chat.notify"
ORDER_ARGUMENTS = (
    "--order O-1001 --customer cus_ada --email ada@example.com --amount 10010 --workflow-id {name}"
)
TRIP_ARGUMENTS = (
    "--trip {name} --traveller Ada --email ada@example.com --flight LH123 --day 2099-01-10 --hotel Grand"
)
START_ARGUMENTS = "BookTrip --file workflows/paid_trip.json --workflow-id {name}"
PLAN_ARGUMENTS = "plans/machine.yaml --dry-run"

_UsageError: Any = typer.BadParameter.__base__  # Typer does not export it, and may bundle its own Click

# An event instead of a flag, because `asyncio.run` gives the command's coroutine only a copy of the context.
_withheld = ContextVar[threading.Event]("withheld_suggestion")


def withhold_suggestion() -> None:
    """End no later error of the current command with a suggestion."""
    if withheld := _withheld.get(None):
        withheld.set()


def build_command_class(arguments: str | None) -> type[TyperCommand]:
    """Return the class of a command whose input errors suggest these arguments, if there are any."""
    if arguments is None:
        return TyperCommand

    class SuggestingCommand(TyperCommand):
        def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
            with _suggest_after_input_error(f"{self.name} {arguments}"):
                return super().parse_args(ctx, args)

        def invoke(self, ctx: Any) -> Any:
            with _suggest_after_input_error(f"{self.name} {arguments}"):
                return super().invoke(ctx)

    return SuggestingCommand


@contextmanager
def _suggest_after_input_error(words: str) -> Generator[None]:
    name = f"demo-{secrets.token_hex(3)}"
    command = f"python starter.py {words.format(name=name)}"
    suggestion = f"With the fake services of `make up`, this command works:\n  {command}"
    withheld = threading.Event()
    _withheld.set(withheld)
    try:
        yield
    except _UsageError as error:
        error.show()  # without Typer's frame, which would wrap the command
        typer.echo(f"Nothing was started.\n{suggestion}", err=True)
        raise typer.Exit(ExitCode.BAD_INPUT) from None
    except Stopped as stopped:
        if stopped.code is not ExitCode.BAD_INPUT or withheld.is_set():
            raise
        raise Stopped(f"{stopped}\n{suggestion}", stopped.code) from None
