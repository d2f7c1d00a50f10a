"""Finds earlier sagas with the same workflow ID, so that none is repeated or overlooked by accident."""

from typing import Annotated

import typer
from temporalio.service import RPCError

from rescind._core.ledger._report import has_committed_effects, list_workflow_sagas, strip_namespace
from rescind._core.ledger._retention import PurgedSaga
from rescind._core.ledger._views import SagaSummary
from rescind._core.protocol._formatting import escape_control_characters, format_command
from rescind._core.protocol._states import SagaState
from rescind._core.temporal_reads._namespace import fetch_namespace_id
from rescind._operator._connection import Server
from rescind._operator._errors import Stopped
from rescind._operator._find_saga import open_ledger
from rescind.cli._confirmation import require_confirmation

Again = Annotated[
    bool, typer.Option("--again", description="Run even if this workflow ID has already completed.")
]
"""The `--again` option, for commands that start a saga."""


async def confirm_rerun(server: Server, workflow_id: str, *, command: str) -> None:
    """Raise `Stopped` if the workflow ID has a committed saga, unless the user confirms a rerun on a terminal."""
    done = await _find_completed_saga(server, workflow_id)
    if not done:
        return
    started = f"{done.started.astimezone():%Y-%m-%d %H:%M:%S}"
    notice = f"{workflow_id} has already completed (started {started}) and has not been undone."
    undo = format_command(command, "undo", strip_namespace(done.id))
    message = f"{notice} Nothing was started. To run it again, add --again."
    hint = "It was purged and cannot be undone." if isinstance(done, PurgedSaga) else f"To undo it: {undo}"
    require_confirmation(f"{notice} Run it again?", refusal=f"{message} {hint}")


async def _find_completed_saga(server: Server, workflow_id: str) -> SagaSummary | PurgedSaga | None:
    if not server.ledger:
        return None
    try:
        async with open_ledger(server.ledger) as ledger:
            namespace_id = await fetch_namespace_id(server.client)
            sagas = await list_workflow_sagas(ledger, namespace_id, workflow_id)
            stored = next(filter(has_committed_effects, sagas), None)
            return stored or await ledger.find_purged(workflow_id, namespace_id, only_applied=True)
    except (Stopped, RPCError) as error:
        message = f"Cannot check whether {workflow_id} has already completed: {error}"
        typer.echo(escape_control_characters(message), err=True)
        return None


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
    return "\n".join(["Earlier sagas with this workflow ID are still applied. To undo the newest:", *lines])
