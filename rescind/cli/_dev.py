"""`rescind dev`: Temporal, its Web UI, a ledger and the console on this machine."""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import psycopg
import typer
from psycopg import sql
from rich.console import Console
from temporalio.client import Client

from rescind._operator._errors import ExitCode, Stopped
from rescind.cli._console import DEFAULT_PORT, find_missing_web_modules
from rescind.cli._terminal import Text
from rescind.ledger import install
from rescind.reconciliation import ensure_search_attributes
from rescind_dev import settings
from rescind_dev._extras import require_server_dependencies

if TYPE_CHECKING:
    from rescind_dev import Description


def dev(
    *,
    directory: Annotated[Path, typer.Option(description="Data directory.")] = Path(".rescind"),
    ui_port: Annotated[
        int | None,
        typer.Option(
            description="Web UI port; 0 selects free ports for it, Temporal and the console. "
            "[default: 8233 if it is free]"
        ),
    ] = None,
) -> None:
    """Run Temporal, its Web UI and a PostgreSQL ledger locally until Ctrl-C. Data is kept between runs.

    Temporal listens on port 7233 if that is free. If the extra `web` is installed,
    this command also serves the console, on port 8234 if that is free.

    Uses RESCIND_TEMPORAL_BIN (a program) and RESCIND_POSTGRES_BIN (a directory)
    if set, then installed programs. Missing programs are downloaded from
    conda-forge once.
    """
    try:
        require_server_dependencies("dev")
    except ImportError as error:
        raise Stopped(str(error), ExitCode.BAD_INPUT) from None
    from rescind_dev import DevServers, StandInError  # noqa: PLC0415 - needs the extra
    from rescind_dev.keep import keep_until_stopped  # noqa: PLC0415 - needs the extra

    console = Console()
    try:
        with ExitStack() as cleanup:
            start_console = partial(_start_web_console, cleanup, 0 if ui_port == 0 else DEFAULT_PORT)
            servers = DevServers(directory, ui_port=ui_port)
            keep_until_stopped(servers, partial(_set_up_and_print_servers, console, start_console))
    except StandInError as error:
        raise Stopped(str(error), ExitCode.UNREACHABLE) from None
    console.print("Servers stopped. Their data is kept.")


def _set_up_and_print_servers(
    console: Console, start_console: Callable[[Description], str], servers: Description
) -> None:
    from rescind_dev.postgres import LEDGER_LOGIN  # noqa: PLC0415 - needs the extra

    variables = settings(servers)
    install(variables["RESCIND_LEDGER_ADMIN_DSN"], workers=[LEDGER_LOGIN])
    with psycopg.connect(
        variables["RESCIND_LEDGER_ADMIN_DSN"]
    ) as admin:  # for the application's own databases
        admin.execute(sql.SQL("alter role {} createdb").format(sql.Identifier(LEDGER_LOGIN)))
    asyncio.run(_register_search_attributes(variables["TEMPORAL_ADDRESS"]))
    for line in (
        *servers.notes,
        f"Temporal  {variables['TEMPORAL_ADDRESS']}",
        f"Web UI    {servers.web_ui}",
        f"Console   {start_console(servers)}",
        f"Ledger    {variables['RESCIND_LEDGER_DSN']}",
        f"Programs run in {servers.directory.parent} find these servers automatically. Press Ctrl-C to stop.",
    ):
        console.print(Text(line), soft_wrap=True, highlight=False)


async def _register_search_attributes(address: str) -> None:
    await ensure_search_attributes(await Client.connect(address))


def _start_web_console(cleanup: ExitStack, wanted_port: int, servers: Description) -> str:
    """Run `rescind console` until `cleanup` closes. Return its URL, or the reason why it is not running."""
    from rescind_dev import StandInError, ports  # noqa: PLC0415 - needs the extra
    from rescind_dev.isolated import isolated  # noqa: PLC0415 - needs the extra
    from rescind_dev.processes import Program, launch  # noqa: PLC0415 - needs the extra

    if find_missing_web_modules():
        return "not started, because the extra `web` is not installed"
    saved_port = servers.directory / "console-port.json"
    port = ports.choose(["console"], saved_port, {"console": wanted_port}, cleanup)["console"]
    environment = isolated(os.environ, servers.directory) | settings(servers)
    environment["RESCIND_WEB_UI_URL"] = servers.web_ui
    command = [sys.executable, "-m", "rescind", "console", "--port", str(port)]
    program = Program("console", command, port, partial(ports.answers, port), environment)
    log = servers.directory / "log" / "console.log"
    try:
        process = launch(program, log)
        cleanup.callback(process.wait_until_gone)
        cleanup.callback(process.let_go)
        process.wait_until_ready(threading.Event())
    except StandInError:  # workers need only the servers, so those keep running
        return f"failed to start. The reason is in {log}; fix it and run `rescind console`."
    return f"http://{ports.LOOPBACK}:{port}"
