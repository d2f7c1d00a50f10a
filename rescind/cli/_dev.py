"""`rescind dev`: Temporal, its Web UI and a ledger on this machine."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer
from rich.console import Console
from temporalio.client import Client

from rescind.cli._exit import ExitCode, Stopped
from rescind.cli._terminal import Text
from rescind.ledger import install
from rescind.reconciliation import ensure_search_attributes
from rescind_dev import settings
from rescind_dev._extras import require_server_dependencies

if TYPE_CHECKING:
    from rescind_dev import Description


def dev(
    *,
    directory: Annotated[Path, typer.Option(help="Data directory.")] = Path(".rescind"),
    ui_port: Annotated[
        int | None, typer.Option(help="Web UI port; 0 selects any free port. [default: 8233 if it is free]")
    ] = None,
) -> None:
    """Run Temporal, its Web UI and a PostgreSQL ledger locally until Ctrl-C. Data is kept between runs.

    Uses RESCIND_TEMPORAL_BIN (a program) and RESCIND_POSTGRES_BIN (a directory) if set, then installed programs.
    Missing programs are downloaded from conda-forge once.
    """
    try:
        require_server_dependencies("dev")
    except ImportError as error:
        raise Stopped(str(error), ExitCode.BAD_INPUT) from None
    from rescind_dev import DevServers, StandInError  # noqa: PLC0415 - needs the extra
    from rescind_dev.keep import keep_until_stopped  # noqa: PLC0415 - needs the extra

    console = Console()
    try:
        servers = DevServers(directory, ui_port=ui_port)
        keep_until_stopped(servers, partial(_set_up_and_print_servers, console))
    except StandInError as error:
        raise Stopped(str(error), ExitCode.UNREACHABLE) from None
    console.print("Servers stopped. Their data is kept.")


def _set_up_and_print_servers(console: Console, servers: Description) -> None:
    from rescind_dev.postgres import LEDGER_LOGIN  # noqa: PLC0415 - needs the extra

    variables = settings(servers)
    install(variables["RESCIND_LEDGER_ADMIN_DSN"], workers=[LEDGER_LOGIN])
    asyncio.run(_register_search_attributes(variables["TEMPORAL_ADDRESS"]))
    for line in (
        *servers.notes,
        f"Temporal  {variables['TEMPORAL_ADDRESS']}",
        f"Web UI    {servers.web_ui}",
        f"Ledger    {variables['RESCIND_LEDGER_DSN']}",
        f"Programs run in {servers.directory.parent} find these servers automatically. Press Ctrl-C to stop.",
    ):
        console.print(Text(line), soft_wrap=True, highlight=False)


async def _register_search_attributes(address: str) -> None:
    await ensure_search_attributes(await Client.connect(address))
