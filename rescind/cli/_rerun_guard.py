"""Finds earlier sagas with the same workflow ID, so that none is repeated or overlooked by accident."""

from __future__ import annotations

import sys
from typing import Annotated

import typer
from temporalio.service import RPCError

from rescind.cli._connection import Server, fetch_namespace_id
from rescind.cli._exit import ExitCode, Stopped
from rescind.cli._find_saga import open_ledger
from rescind.cli._terminal import format_command
from rescind.ledger import SagaSummary
from rescind.ledger._report import has_committed_effects, list_workflow_sagas, strip_namespace
from rescind.protocol._formatting import escape_control_characters
from rescind.protocol._states import SagaState

Again = Annotated[bool, typer.Option("--again", help="Run even if this workflow ID has already completed.")]
"""The `--again` option, for commands that start a saga."""


async def confirm_rerun(server: Server, workflow_id: str, *, command: str) -> None:
    """Raise `Stopped` if the workflow ID has a committed saga, unless the user confirms a rerun on a terminal."""
    done = [saga for saga in await _list_workflow_sagas(server, workflow_id) if has_committed_effects(saga)]
    if not done:
        return
    started = f"{done[0].started.astimezone():%Y-%m-%d %H:%M:%S}"
    notice = f"{workflow_id} has already completed (started {started}) and has not been undone."
    if sys.stdin.isatty() and typer.confirm(f"{notice} Run it again?"):
        return
    undo = format_command(command, "undo", strip_namespace(done[0].id))
    message = f"{notice} Nothing was started. To run it again, add --again. To undo it: {undo}"
    raise Stopped(message, ExitCode.BAD_INPUT)


async def _list_workflow_sagas(server: Server, workflow_id: str) -> list[SagaSummary]:
    if not server.ledger:
        return []
    try:
        async with open_ledger(server.ledger) as ledger:
            return await list_workflow_sagas(ledger, await fetch_namespace_id(server.client), workflow_id)
    except (Stopped, RPCError) as error:
        message = f"Cannot check whether {workflow_id} has already completed: {error}"
        typer.echo(escape_control_characters(message), err=True)
        return []


def select_other_applied_sagas(sagas: list[SagaSummary], excluded_id: str) -> list[SagaSummary]:
    """Return the finished sagas, other than `excluded_id`, that have outstanding effects."""
    others = (saga for saga in sagas if saga.id != excluded_id)
    return [saga for saga in others if saga.standing > 0 and saga.state is not SagaState.OPEN]


def format_other_applied_sagas(others: list[SagaSummary], command: str) -> str:
    """List the sagas with the command that undoes each."""
    lines = [
        f"  {format_command(command, 'undo', strip_namespace(saga.id))}   (since "
        f"{saga.started.astimezone():%Y-%m-%d %H:%M:%S}, {saga.standing} steps)"
        for saga in others
    ]
    return "\n".join(["Earlier sagas with this workflow ID are still applied. To undo them:", *lines])
