"""The `doctor` command, which checks the setup and suggests fixes."""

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
from rescind.cli._options import HelpPanel
from rescind.cli._terminal import Text
from rescind.ledger import LedgerUnavailable
from rescind.ledger._diagnostics import Login, login_of
from rescind.protocol._system_workflows import OPERATIONS_QUEUE
from rescind.reconciliation._search_attributes import missing_attributes
from rescind.recovery import SWEEP_ID

_APART = timedelta(seconds=5)
"""Skew only misleads operators who compare timestamps: all decisions use the ledger's clock."""


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check. `remedy` is None if the check passed."""

    what: str
    found: str
    remedy: str | None = None


def doctor_command(
    app: typer.Typer, connect: Callable[[], Awaitable[Server]], ledger: Callable[[], str | None]
) -> None:
    """Add the `doctor` command to `app`."""

    @app.command(rich_help_panel=HelpPanel.MAINTAIN)
    def doctor(
        *,
        task_queue: Annotated[list[str] | None, typer.Option(help="Task queue to check. Repeatable.")] = None,
    ) -> None:
        """Check Temporal, the ledger and the workers, and suggest fixes.

        Exits with 3 if a check fails.
        """
        raise typer.Exit(asyncio.run(_examine(connect, ledger, task_queue or [], Console())))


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
                ("FAIL   " if finding.remedy else "ok     ", "bold red" if finding.remedy else "green"),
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
        problem, _, remedy = str(stopped).partition("\n")
        yield Finding("Temporal", problem, remedy or problem)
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
        return Finding("search attributes", f"not checked: cannot list them ({error.message})")
    if not missing:
        return Finding("search attributes", "registered")
    return Finding("search attributes", f"{', '.join(missing)} missing", command)


async def _workers(client: Client, queue: str) -> Finding:
    idle = await idle_queues(client, queue)
    if not idle:
        return Finding(f"workers on {queue}", "polling")
    remedy = "Start a worker whose client has the RescindPlugin."
    if queue == OPERATIONS_QUEUE:
        remedy += " Until then, `undo`, the sweeper and alerts do not run."
    return Finding(f"workers on {queue}", f"no poller for {' and '.join(idle)} tasks", remedy)


async def _sweeper(client: Client) -> Finding:
    try:
        schedule = await client.get_schedule_handle(SWEEP_ID).describe(rpc_timeout=RPC_LIMIT)
    except RPCError:
        return Finding(
            "sweeper",
            "not scheduled, so the steps of terminated workflows are not undone",
            "Start a worker with the plugin's default `sweeping` setting.",
        )
    if schedule.schedule.state.paused:
        return Finding("sweeper", "paused", f"temporal schedule toggle --schedule-id {SWEEP_ID} --unpause")
    last = max((action.started_at for action in schedule.info.recent_actions), default=None)
    return Finding("sweeper", f"last sweep started at {last:%H:%M:%S} UTC" if last else "has not run yet")


async def _of_ledger(dsn: str | None) -> AsyncIterator[Finding]:
    try:
        async with opened(dsn):
            yield Finding("ledger", "reachable, with a compatible schema version")
    except Stopped as stopped:
        yield Finding("ledger", "unusable", str(stopped))
        return
    with suppress(LedgerUnavailable):  # reachability was reported above
        login = await asyncio.to_thread(login_of, dsn or "")
        yield _clock(login.now)
        yield _role(login)


def _clock(ledger_time: datetime) -> Finding:
    skew = abs(datetime.now(UTC) - ledger_time)
    if skew < _APART:
        return Finding("clocks", "this machine and the ledger are in sync")
    return Finding("clocks", f"{skew.total_seconds():.0f} s skew from the ledger", "Sync both with NTP.")


def _role(login: Login) -> Finding:
    if not login.is_superuser:
        return Finding("ledger role", f"{login.name}, not a superuser")
    return Finding(
        "ledger role",
        f"{login.name} is a superuser and could modify the journal",
        "Create a role for workers: rescind ledger install --dsn ADMIN_DSN --worker NAME",
    )
