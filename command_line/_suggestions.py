"""Ends each input error of a command with a complete command that works against the fake services."""

import secrets
import threading
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from typing import Any

import typer
from typer.core import TyperCommand

from command_line.connection import COMMAND, has_connected
from command_line.workflow_options import parse_order_flags, parse_provision_flags, parse_trip_flags
from rescind.cli import ExitCode, Stopped

# `{name}` is new each time, because the starter refuses to repeat a workflow ID that has completed.
FLAGS_BY_PARSER: Mapping[Callable[..., object], str] = {
    parse_provision_flags: "--name {name} --pre-approve chat.notify",
    parse_order_flags: "--order O-1001 --customer cus_ada --email ada@example.com --amount 10010 --workflow-id {name}",
    parse_trip_flags: (
        "--trip {name} --traveller Ada --email ada@example.com --flight LH123 --day 2099-01-10 --hotel Grand"
    ),
}
START_ARGUMENTS = "BookTrip --file workflows/paid_trip.json --workflow-id {name}"
PLAN_ARGUMENTS = "plans/machine.yaml --dry-run"

_UsageError: Any = typer.BadParameter.__base__  # Typer does not export it, and may bundle its own Click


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
    """A command checks its input before it connects. A later refusal has advice of its own."""
    name = f"demo-{secrets.token_hex(3)}"
    suggestion = (
        f"With the fake services of `make up`, this command works:\n  {COMMAND} {words.format(name=name)}"
    )
    has_connected.set(connected := threading.Event())
    try:
        yield
    except _UsageError as error:
        error.show()  # without Typer's frame, which would wrap the command
        typer.echo(f"Nothing was started.\n{suggestion}", err=True)
        raise typer.Exit(ExitCode.BAD_INPUT) from None
    except Stopped as stopped:
        if stopped.code is not ExitCode.BAD_INPUT or connected.is_set():
            raise
        raise Stopped(f"{stopped}\n{suggestion}", stopped.code) from None
