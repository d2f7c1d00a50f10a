"""Finds earlier sagas with the same workflow ID, so that none is repeated or overlooked by accident."""

from __future__ import annotations

import sys
from typing import Annotated

import typer
from temporalio.service import RPCError

from rescind.cli._connection import Server, namespace_id
from rescind.cli._exit import ExitCode, Stopped
from rescind.cli._ledger import opened
from rescind.cli._terminal import command_line
from rescind.ledger import SagaSummary
from rescind.ledger._report import inner, is_done, of_workflow
from rescind.protocol._formatting import visible
from rescind.protocol._states import SagaState

Again = Annotated[bool, typer.Option("--again", help="Run even if this workflow ID has already completed.")]
"""The `--again` option, for commands that start a saga."""


async def agree_to_repeat(server: Server, workflow_id: str, *, command: str) -> None:
    """Raise `Stopped` if the workflow ID has a committed saga, unless the user confirms a rerun on a terminal."""
    done = [saga for saga in await _sagas_of(server, workflow_id) if is_done(saga)]
    if not done:
        return
    started = f"{done[0].started.astimezone():%Y-%m-%d %H:%M:%S}"
    notice = f"{workflow_id} has already completed (started {started}) and has not been undone."
    if sys.stdin.isatty() and typer.confirm(f"{notice} Run it again?"):
        return
    undo = command_line(command, "undo", inner(done[0].id))
    message = f"{notice} Nothing was started. To run it again, add --again. To undo it: {undo}"
    raise Stopped(message, ExitCode.BAD_INPUT)


async def _sagas_of(server: Server, workflow_id: str) -> list[SagaSummary]:
    if not server.ledger:
        return []
    try:
        async with opened(server.ledger) as ledger:
            return await of_workflow(ledger, await namespace_id(server.client), workflow_id)
    except (Stopped, RPCError) as error:
        typer.echo(visible(f"Cannot check whether {workflow_id} has already completed: {error}"), err=True)
        return []


def others_that_stand(sagas: list[SagaSummary], excluded_id: str) -> list[SagaSummary]:
    """Return the finished sagas, other than `excluded_id`, that have outstanding effects."""
    return [
        saga
        for saga in sagas
        if saga.id != excluded_id and saga.standing > 0 and saga.state is not SagaState.OPEN
    ]


def in_words(others: list[SagaSummary], command: str) -> str:
    """List the sagas with the command that undoes each."""
    lines = [
        f"  {command_line(command, 'undo', inner(saga.id))}   (since {saga.started.astimezone():%Y-%m-%d %H:%M:%S}, "
        f"{saga.standing} steps)"
        for saga in others
    ]
    return "\n".join(["Earlier sagas with this workflow ID are still applied. To undo them:", *lines])
