"""Other sagas of one workflow id: what is done already is done again only on purpose, and none is forgotten."""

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

Again = Annotated[
    bool, typer.Option("--again", help="Start it also where it is done already, and would be done twice.")
]


async def agree_to_repeat(server: Server, workflow_id: str, *, command: str) -> None:
    """Ask whether what is done is to be done again; only a terminal can answer.

    Raises:
        Stopped: It is done and stands, and nobody has said yes. Nothing was started.
    """
    done = [saga for saga in await _sagas_of(server, workflow_id) if is_done(saga)]
    if not done:
        return
    when = f"{done[0].started.astimezone():%Y-%m-%d %H:%M:%S}"
    known = f"{workflow_id} is done already, since {when}, and stands."
    if sys.stdin.isatty() and typer.confirm(f"{known} Do it once more?"):
        return
    undo = command_line(command, "undo", inner(done[0].id))
    raise Stopped(
        f"{known} Nothing was started. To do it once more, add --again. To undo it: {undo}",
        ExitCode.BAD_INPUT,
    )


async def _sagas_of(server: Server, workflow_id: str) -> list[SagaSummary]:
    if not server.ledger:
        return []
    try:
        async with opened(server.ledger) as ledger:
            return await of_workflow(ledger, await namespace_id(server.client), workflow_id)
    except (Stopped, RPCError) as error:
        typer.echo(visible(f"Whether {workflow_id} is done already can't be told: {error}"), err=True)
        return []


def others_that_stand(sagas: list[SagaSummary], but: str) -> list[SagaSummary]:
    """The sagas that are over and of which something stands, without the one that is named."""
    return [
        saga for saga in sagas if saga.id != but and saga.standing > 0 and saga.state is not SagaState.OPEN
    ]


def in_words(others: list[SagaSummary], command: str) -> str:
    """That they stand, and what undoes each."""
    lines = [
        f"  {command_line(command, 'undo', inner(saga.id))}   (since {saga.started.astimezone():%Y-%m-%d %H:%M:%S}, "
        f"{saga.standing} steps)"
        for saga in others
    ]
    return "\n".join(["Earlier sagas of the same workflow id still stand. To undo each:", *lines])
