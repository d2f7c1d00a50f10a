"""Finds the Temporal server and the ledger for the starter's commands: configured ones, or the local services."""

import os
from functools import cache
from pathlib import Path

import typer

from command_line._suggestions import withhold_suggestion
from embedded import Description
from embedded.found import use_running
from rescind.cli import ExitCode, Server, Stopped, connect, format_server_address, profile

COMMAND = "python starter.py"
DEFAULT_DIRECTORY = Path(".rescind")


def get_data_directory() -> Path:
    """Return the data directory of the local services."""
    return Path(os.environ.get("RESCIND_DIRECTORY", DEFAULT_DIRECTORY))


@cache
def find_local_services() -> Description | None:
    """Return the running local services and use only them, unless a Temporal server is configured."""
    return use_running(get_data_directory(), named=profile().address)


def format_address(services: Description | None) -> str:
    """Format the Temporal server's address for display, with the directory of the local services if they are used."""
    address = format_server_address(profile())
    return f"{address}, local services in {services.directory}" if services else address


async def connect_to_server() -> Server:
    """Connect to the configured server, or else the local services, or else localhost:7233."""
    withhold_suggestion()  # the command has accepted its input, and a later refusal has advice of its own
    services = find_local_services()
    try:
        client = await connect()
    except Stopped as stopped:
        raise stopped if profile().address else _build_no_servers_error() from None
    address = format_address(services)
    typer.echo(f"Temporal: {address}", err=True)
    web_ui = services.web_ui if services else os.environ.get("RESCIND_WEB_UI_URL", "").rstrip("/")
    return Server(client, address, web_ui or None, os.environ.get("RESCIND_LEDGER_DSN"))


def get_ledger_dsn() -> str | None:
    """Return the ledger DSN, or raise `Stopped` if there is none."""
    find_local_services()
    if dsn := os.environ.get("RESCIND_LEDGER_DSN"):
        return dsn
    if profile().address:
        raise Stopped(
            "This command needs the ledger, but RESCIND_LEDGER_DSN is not set. Nothing was changed. Set it or, under "
            "Docker Compose, put `docker compose exec worker` before the command.",
            ExitCode.UNREACHABLE,
        )
    raise _build_no_servers_error()


def _build_no_servers_error() -> Stopped:
    return Stopped(
        f"No local services are running in {get_data_directory()}, and no servers are configured. Nothing was "
        "started. Run `make up`, or set TEMPORAL_ADDRESS and RESCIND_LEDGER_DSN.",
        ExitCode.UNREACHABLE,
    )
