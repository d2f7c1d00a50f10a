"""The commands that any application with sagas needs: show, watch, list, undo, and those for what needs a person."""

import asyncio
import json
from collections.abc import Callable, Sequence
from typing import Annotated, Any

import typer
from rich.console import Console
from temporalio.client import WorkflowHandle
from temporalio.service import RPCError

from rescind.cli._approvals import approval_commands, waits_for_people
from rescind.cli._connection import RPC_LIMIT, Server, namespace_id
from rescind.cli._events import events_as_json, events_table
from rescind.cli._exit import ExitCode, Stopped
from rescind.cli._ledger import find, opened
from rescind.cli._options import AsJson, Connect, Saga
from rescind.cli._reconciliation import desk_commands
from rescind.cli._start import watch_again
from rescind.cli._tables import ending, in_words, sagas_table
from rescind.cli._terminal import Text
from rescind.cli._undo import restored_command, undo_command
from rescind.cli._watch import follow
from rescind.ledger import OpenGate, SagaSummary, SagaView
from rescind.ledger._report import inner, report_of, workflow_of
from rescind.protocol._search_attributes import Shown
from rescind.protocol._states import SagaState


def operators(connect: Connect, *, ledger: Callable[[], str | None], command: str, help: str) -> typer.Typer:  # noqa: A002  (typer's own word)
    """An application's command line, with the commands that every application needs.

    Args:
        connect: Connects to Temporal as this application does; raises `Stopped` when nobody answers.
        ledger: The ledger's connection string, asked for when it is needed.
        command: The program as a person calls it, for the hints that it prints.
        help: What the program is.
    """
    app = typer.Typer(add_completion=False, no_args_is_help=True, help=help, pretty_exceptions_enable=False)

    def show(saga: Saga, *, as_json: AsJson = False) -> None:
        """Print what a saga did and what is left of it, as the ledger has it."""
        view, waiting = asyncio.run(_found(connect, ledger(), saga))
        _show(view, waiting, command, as_json=as_json)

    def events(saga: Saga, *, as_json: AsJson = False) -> None:
        """Print every line of a saga's journal: the record from which it can be rebuilt."""
        view = asyncio.run(_find(connect, ledger(), saga))
        if as_json:
            typer.echo(events_as_json(view))
        else:
            Console().print(events_table(view))

    def watch(saga: Saga) -> None:
        """Show a saga's steps until it ends; the exit code says how it ended."""
        raise typer.Exit(asyncio.run(_watch(connect, saga, command)))

    def list_sagas(
        *,
        limit: Annotated[int, typer.Option(min=1, help="Print so many at most, newest first.")] = 20,
        as_json: AsJson = False,
    ) -> None:
        """List the newest sagas, as the ledger has them."""
        asyncio.run(_list(connect, ledger(), limit, as_json=as_json))

    app.command()(show)
    app.command()(watch)
    app.command()(events)
    app.command(name="list")(list_sagas)
    desk_commands(app, connect, ledger, command)
    approval_commands(app, connect, ledger, command)
    undo_command(app, connect, ledger, command)
    restored_command(app, connect, ledger)
    return app


async def _find(connect: Connect, dsn: str | None, saga: str) -> SagaView:
    async with opened(dsn) as ledger:
        view = await find(ledger, saga, await _namespace(connect)) or await find(ledger, saga, None)
    if view is None:
        raise Stopped(f"The ledger has no saga {saga!r}.", ExitCode.BAD_INPUT)
    return view


async def _found(connect: Connect, dsn: str | None, saga: str) -> tuple[SagaView, list[OpenGate]]:
    """The saga, and which of its steps wait for people: these are not begun, so that only the questions name them."""
    view = await _find(connect, dsn, saga)
    async with opened(dsn) as ledger:
        return view, await ledger.gates(view.id) if view.state is SagaState.OPEN else []


async def _namespace(connect: Connect) -> str | None:
    """The namespace's id, or None while Temporal is away: the ledger can be read without it."""
    try:
        return await _namespace_of(await connect())
    except Stopped:
        return None


async def _namespace_of(server: Server) -> str | None:
    try:
        return await namespace_id(server.client)
    except RPCError:
        return None


def _show(view: SagaView, waiting: list[OpenGate], command: str, *, as_json: bool) -> None:
    report = report_of(view)
    if as_json:
        typer.echo(json.dumps(report.model_dump(mode="json"), indent=2))
        return
    console = Console()
    console.print(Text(workflow_of(view.id)), soft_wrap=True)
    console.print(ending(report))
    for gate in waiting:
        console.print(Text(f"\n{waits_for_people(gate, command)}", "yellow"), soft_wrap=True)


async def _watch(connect: Connect, saga: str, command: str) -> ExitCode:
    server = await connect()
    return await follow(
        server, await _handle(server, saga), Console(), watch_again(command, saga), command=command
    )


async def _handle(server: Server, saga: str) -> WorkflowHandle[Any, Any]:
    """The workflow of this id, or of a saga's full id, which ends with the first run's."""
    handle = server.client.get_workflow_handle(saga)
    try:
        await handle.describe(rpc_timeout=RPC_LIMIT)
    except RPCError:
        workflow_id, _, run = saga.rpartition("/")
        space = await _namespace_of(server)
        if workflow_id:
            return server.client.get_workflow_handle(workflow_id.removeprefix(f"{space}/"), run_id=run)
    return handle


async def _list(connect: Connect, dsn: str | None, limit: int, *, as_json: bool) -> None:
    async with opened(dsn) as ledger:
        sagas = await ledger.sagas("", limit)
        waiting = {gate.saga for gate in await ledger.gates(limit=_GATES)}
    space = await _namespace(connect) if sagas else None
    if as_json:
        plain = [
            {
                "saga": inner(each.id),
                "state": each.state.value,
                "standing": each.standing,
                "left_standing": each.left_standing,
                "elsewhere": _is_elsewhere(each, space),
            }
            for each in sagas
        ]
        typer.echo(json.dumps(plain, indent=2))
        return
    if not sagas:
        typer.echo("The ledger has no saga.")
        return
    rows = [
        (name, Shown.WAITS if saga.id in waiting else in_words(saga), saga)
        for name, saga in zip(_names(sagas, space), sagas, strict=True)
    ]
    console = Console()
    console.print(sagas_table(rows), soft_wrap=True)
    if any(_is_elsewhere(each, space) for each in sagas):
        console.print(Text(f"\n* {_ELSEWHERE}"), soft_wrap=True)


_GATES = 1000


_ELSEWHERE = (
    "of another namespace, or of a Temporal server that was made anew since: its sweeper does not see it, and `undo` "
    "says how it is undone"
)


def _is_elsewhere(saga: SagaSummary, space: str | None) -> bool:
    return space is not None and not saga.id.startswith(f"{space}/")


def _names(sagas: Sequence[SagaSummary], space: str | None) -> list[str]:
    """What names each saga in a command: the workflow's id, and the saga's full id where that is not the newest's."""
    names, known = list[str](), set[str]()
    for saga in sagas:
        workflow_id = workflow_of(saga.id)
        if _is_elsewhere(saga, space):
            names.append(f"{workflow_id} *")
            continue
        names.append(inner(saga.id) if workflow_id in known else workflow_id)
        known.add(workflow_id)
    return names
