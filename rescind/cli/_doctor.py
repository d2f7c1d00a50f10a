"""`rescind doctor`: what sagas need, looked at from here; each fault with the command or the line that mends it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Annotated

import typer
from rich.console import Console
from temporalio.api.workflowservice.v1 import GetSystemInfoRequest
from temporalio.client import Client
from temporalio.service import RPCError

from rescind.cli._connection import RPC_LIMIT, Server, idle_queues
from rescind.cli._exit import ExitCode, Stopped
from rescind.cli._ledger import opened
from rescind.cli._terminal import Text
from rescind.ledger import LedgerUnavailable
from rescind.ledger._diagnostics import Login, login_of
from rescind.protocol._system_workflows import OPERATIONS_QUEUE
from rescind.reconciliation._search_attributes import missing_attributes
from rescind.recovery import SWEEP_ID

_APART = timedelta(seconds=5)
"""The ledger's clock alone decides, so this only misleads people who compare times."""


@dataclass(frozen=True, slots=True)
class Finding:
    """What was looked at and what was found.

    Attributes:
        what: What was looked at.
        found: How it is.
        remedy: What mends it; None where nothing is wrong.
    """

    what: str
    found: str
    remedy: str | None = None


def doctor_command(
    app: typer.Typer, connect: Callable[[], Awaitable[Server]], ledger: Callable[[], str | None]
) -> None:
    """Add the command."""

    def doctor(
        *,
        task_queue: Annotated[
            list[str] | None, typer.Option(help="A queue of your workflows; say it again for another.")
        ] = None,
    ) -> None:
        """Look whether everything is there that sagas need. Exit code 3: something is not; it says what mends it."""
        raise typer.Exit(asyncio.run(_examine(connect, ledger, task_queue or [], Console())))

    app.command()(doctor)


async def _examine(
    connect: Callable[[], Awaitable[Server]],
    ledger: Callable[[], str | None],
    queues: list[str],
    console: Console,
) -> ExitCode:
    code = ExitCode.DONE
    async for finding in _findings(connect, ledger, queues):
        if finding.remedy:
            code = ExitCode.NOT_CLEAN
        console.print(
            Text.assemble(
                ("WRONG  " if finding.remedy else "ok     ", "bold red" if finding.remedy else "green"),
                f"{finding.what}: {finding.found}",
            ),
            soft_wrap=True,
        )
        if finding.remedy:
            console.print(Text(f"       {finding.remedy}"), soft_wrap=True)
    return code


async def _findings(
    connect: Callable[[], Awaitable[Server]], ledger: Callable[[], str | None], queues: list[str]
) -> AsyncIterator[Finding]:
    try:
        server = await connect()
    except Stopped as stopped:
        what, _, remedy = str(stopped).partition("\n")
        yield Finding("Temporal", what, remedy or what)
    else:
        async for finding in _of_temporal(server, queues):
            yield finding
    async for finding in _of_ledger(ledger()):
        yield finding


async def _of_temporal(server: Server, queues: list[str]) -> AsyncIterator[Finding]:
    client = server.client
    info = await client.workflow_service.get_system_info(GetSystemInfoRequest(), timeout=RPC_LIMIT)
    yield Finding("Temporal", f"{server.where}, version {info.server_version or 'unknown'}")
    yield await _search_attributes(client)
    for queue in (OPERATIONS_QUEUE, *queues):
        yield await _workers(client, queue)
    yield await _sweeper(client)


async def _search_attributes(client: Client) -> Finding:
    try:
        missing, command = await missing_attributes(client)
    except RPCError as error:
        return Finding("search attributes", f"the server does not say which there are ({error.message})")
    if not missing:
        return Finding("search attributes", "all are there")
    return Finding("search attributes", f"{', '.join(missing)} missing", command)


async def _workers(client: Client, queue: str) -> Finding:
    idle = await idle_queues(client, queue)
    if not idle:
        return Finding(f"workers on {queue}", "at least one polls")
    remedy = "Start a worker whose client has the RescindPlugin" + (
        ": until then nobody undoes after the fact, sweeps, or tells people"
        if queue == OPERATIONS_QUEUE
        else ""
    )
    return Finding(f"workers on {queue}", f"none polls for {' and '.join(idle)} tasks", f"{remedy}.")


async def _sweeper(client: Client) -> Finding:
    try:
        schedule = await client.get_schedule_handle(SWEEP_ID).describe(rpc_timeout=RPC_LIMIT)
    except RPCError:
        return Finding(
            "sweeper",
            "it has no schedule, so nobody undoes what a terminated workflow has left",
            "Start a worker with the plugin's own `sweeping`.",
        )
    if schedule.schedule.state.paused:
        return Finding(
            "sweeper", "it is paused", f"temporal schedule toggle --schedule-id {SWEEP_ID} --unpause"
        )
    last = max((action.started_at for action in schedule.info.recent_actions), default=None)
    return Finding(
        "sweeper", f"its last look began at {last:%H:%M:%S} UTC" if last else "it has not looked yet"
    )


async def _of_ledger(dsn: str | None) -> AsyncIterator[Finding]:
    try:
        async with opened(dsn):
            yield Finding("ledger", "it answers, and this program speaks its version")
    except Stopped as stopped:
        yield Finding("ledger", "it can't be used", str(stopped))
        return
    with suppress(LedgerUnavailable):  # it has answered just now
        login = await asyncio.to_thread(login_of, dsn or "")
        yield _clock(login.now)
        yield _role(login)


def _clock(theirs: datetime) -> Finding:
    apart = abs(datetime.now(UTC) - theirs)
    if apart < _APART:
        return Finding("clocks", "this machine's and the ledger's agree")
    return Finding("clocks", f"the ledger's differs by {apart.total_seconds():.0f} s", "Set both by NTP.")


def _role(login: Login) -> Finding:
    if not login.is_superuser:
        return Finding("ledger's login", f"{login.name}, without an administrator's rights")
    return Finding(
        "ledger's login",
        f"{login.name} is an administrator, who could change the record",
        "Give workers a login of their own: rescind ledger install --dsn ADMINISTRATOR --worker NAME",
    )
