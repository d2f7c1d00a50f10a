"""Builds the operator command line and implements `list`, `show`, `watch` and `events`."""

import asyncio
import json
from collections.abc import Callable, Sequence
from typing import Annotated, Any

import typer
from rich.console import Console
from temporalio.client import WorkflowHandle
from temporalio.service import RPCError
from typer.core import TyperGroup

from rescind.cli._approvals import approval_commands, waits_for_people
from rescind.cli._connection import RPC_LIMIT, Server, namespace_id
from rescind.cli._events import events_as_json, events_table
from rescind.cli._exit import ExitCode, Stopped
from rescind.cli._ledger import find, opened
from rescind.cli._options import AsJson, Connect, HelpPanel, Saga
from rescind.cli._reconciliation import desk_commands
from rescind.cli._restore import add_restored_command
from rescind.cli._start import watch_again
from rescind.cli._tables import ending, in_words, sagas_table
from rescind.cli._terminal import Text
from rescind.cli._undo import undo_command
from rescind.cli._watch import follow
from rescind.ledger import OpenGate, SagaSummary, SagaView
from rescind.ledger._report import inner, report_of, workflow_of
from rescind.protocol._search_attributes import Shown
from rescind.protocol._states import SagaState

_GATES = 1000
_ELSEWHERE = "From another namespace or a recreated Temporal server. The sweeper skips it; run `undo` for instructions."


class _PanelOrderedGroup(TyperGroup):
    """Lists commands in `HelpPanel` order, after those that an application has put in panels of its own."""

    def list_commands(self, ctx: Any) -> list[str]:
        ranks = {panel.value: rank for rank, panel in enumerate(HelpPanel)}
        panels = {name: str(getattr(entry, "rich_help_panel", "")) for name, entry in self.commands.items()}
        return sorted(super().list_commands(ctx), key=lambda name: ranks.get(panels[name], -1))


def operators(connect: Connect, *, ledger: Callable[[], str | None], command: str, help: str) -> typer.Typer:  # noqa: A002  (Typer's parameter name)
    """Create a Typer application with the commands that inspect, approve, undo and reconcile sagas.

    Args:
        connect: Connects to Temporal. Raises `Stopped` if the server is unreachable.
        ledger: Returns the ledger DSN. Called only when a command needs it.
        command: How users invoke the program, for printed hints.
        help: The program's description in `--help`.
    """
    app = typer.Typer(
        cls=_PanelOrderedGroup,
        add_completion=False,
        no_args_is_help=True,
        help=help,
        pretty_exceptions_enable=False,
    )

    def show(saga: Saga, *, as_json: AsJson = False) -> None:
        """Show a saga's outcome and the state of each step."""
        view, waiting = asyncio.run(_found(connect, ledger(), saga))
        _show(view, waiting, command, as_json=as_json)

    def events(saga: Saga, *, as_json: AsJson = False) -> None:
        """Show a saga's journal: every recorded state change."""
        view = asyncio.run(_find(connect, ledger(), saga))
        if as_json:
            typer.echo(events_as_json(view))
        else:
            Console().print(events_table(view))

    def watch(saga: Saga) -> None:
        """Follow a saga until it ends. The exit code reports its outcome."""
        raise typer.Exit(asyncio.run(_watch(connect, saga, command)))

    def list_sagas(
        *,
        limit: Annotated[int, typer.Option(min=1, help="Maximum number of sagas, newest first.")] = 20,
        as_json: AsJson = False,
    ) -> None:
        """List recent sagas."""
        asyncio.run(_list(connect, ledger(), limit, as_json=as_json))

    app.command(name="list", rich_help_panel=HelpPanel.INSPECT)(list_sagas)
    for handler in (show, watch, events):
        app.command(rich_help_panel=HelpPanel.INSPECT)(handler)
    approval_commands(app, connect, ledger, command)
    undo_command(app, connect, ledger, command)
    desk_commands(app, connect, ledger, command)
    add_restored_command(app, connect, ledger)
    return app


async def _find(connect: Connect, dsn: str | None, saga: str) -> SagaView:
    async with opened(dsn) as ledger:
        view = await find(ledger, saga, await _namespace(connect)) or await find(ledger, saga, None)
    if view is None:
        raise Stopped(f"The ledger has no saga {saga!r}.", ExitCode.BAD_INPUT)
    return view


async def _found(connect: Connect, dsn: str | None, saga: str) -> tuple[SagaView, list[OpenGate]]:
    """Return the saga and its pending approvals, whose steps have not started and are therefore not in the view."""
    view = await _find(connect, dsn, saga)
    async with opened(dsn) as ledger:
        return view, await ledger.gates(view.id) if view.state is SagaState.OPEN else []


async def _namespace(connect: Connect) -> str | None:
    """Return the namespace ID, or None if Temporal is unreachable: the ledger is readable without it."""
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
    for approval in waiting:
        console.print(Text(f"\n{waits_for_people(approval, command)}", "yellow"), soft_wrap=True)


async def _watch(connect: Connect, saga: str, command: str) -> ExitCode:
    server = await connect()
    return await follow(
        server, await _handle(server, saga), Console(), watch_again(command, saga), command=command
    )


async def _handle(server: Server, saga: str) -> WorkflowHandle[Any, Any]:
    """Return the handle for a workflow ID or for a saga ID, which ends with the first run ID."""
    handle = server.client.get_workflow_handle(saga)
    try:
        await handle.describe(rpc_timeout=RPC_LIMIT)
    except RPCError:
        workflow_id, _, run_id = saga.rpartition("/")
        namespace = await _namespace_of(server)
        if workflow_id:
            return server.client.get_workflow_handle(workflow_id.removeprefix(f"{namespace}/"), run_id=run_id)
    return handle


async def _list(connect: Connect, dsn: str | None, limit: int, *, as_json: bool) -> None:
    async with opened(dsn) as ledger:
        sagas = await ledger.sagas("", limit)
        waiting = {approval.saga for approval in await ledger.gates(limit=_GATES)}
    namespace = await _namespace(connect) if sagas else None
    if as_json:
        entries = [
            {
                "saga": inner(summary.id),
                "state": summary.state.value,
                "standing": summary.standing,
                "left_standing": summary.left_standing,
                "elsewhere": _is_elsewhere(summary, namespace),
            }
            for summary in sagas
        ]
        typer.echo(json.dumps(entries, indent=2))
        return
    if not sagas:
        typer.echo("The ledger has no sagas.")
        return
    rows = [
        (name, Shown.WAITS if saga.id in waiting else in_words(saga), saga)
        for name, saga in zip(_names(sagas, namespace), sagas, strict=True)
    ]
    console = Console()
    console.print(sagas_table(rows), soft_wrap=True)
    if any(_is_elsewhere(summary, namespace) for summary in sagas):
        console.print(Text(f"\n* {_ELSEWHERE}"), soft_wrap=True)


def _is_elsewhere(saga: SagaSummary, namespace: str | None) -> bool:
    return namespace is not None and not saga.id.startswith(f"{namespace}/")


def _names(sagas: Sequence[SagaSummary], namespace: str | None) -> list[str]:
    """Return the ID that selects each saga in commands: the workflow ID for its newest saga, otherwise the saga ID."""
    names, seen = list[str](), set[str]()
    for saga in sagas:
        workflow_id = workflow_of(saga.id)
        if _is_elsewhere(saga, namespace):
            names.append(f"{workflow_id} *")
            continue
        names.append(inner(saga.id) if workflow_id in seen else workflow_id)
        seen.add(workflow_id)
    return names
