"""The `rescind` console script."""

import os
from importlib import metadata
from typing import Annotated, NoReturn

import typer

from rescind.cli._connection import Server, connect, place, profile
from rescind.cli._dev import dev
from rescind.cli._doctor import doctor_command
from rescind.cli._exit import run
from rescind.cli._init import init
from rescind.cli._ledger_admin import ledger_app
from rescind.cli._operator_app import operators
from rescind.cli._options import HelpPanel
from rescind.ledger._discovery import servers_here


async def server() -> Server:
    """Connect to the configured server, or else this directory's dev server, or else localhost:7233."""
    dev_servers = servers_here()
    client = await connect()
    return Server(
        client,
        place(profile()),
        dev_servers.web_ui if dev_servers else None,
        os.environ.get("RESCIND_LEDGER_DSN"),
    )


def ledger() -> str | None:
    """Return the configured ledger DSN, or else that of this directory's dev server."""
    servers_here()
    return os.environ.get("RESCIND_LEDGER_DSN")


app = operators(
    server,
    ledger=ledger,
    command="rescind",
    help="Inspect, approve and undo sagas on Temporal.\n\nCommands connect to TEMPORAL_ADDRESS and "
    "RESCIND_LEDGER_DSN, or to the servers that `rescind dev` runs for the current directory.",
)
app.command(rich_help_panel=HelpPanel.DEVELOP)(init)
app.command(rich_help_panel=HelpPanel.DEVELOP)(dev)
doctor_command(app, server, ledger)
app.add_typer(ledger_app, name="ledger", rich_help_panel=HelpPanel.MAINTAIN)


@app.callback(invoke_without_command=True)
def handle_global_options(
    context: typer.Context,
    *,
    version: Annotated[bool, typer.Option("--version", help="Print the version and exit.")] = False,
) -> None:
    """Handle the options that precede the command name."""
    if version:
        typer.echo(f"rescind {metadata.version('rescind')}")
        raise typer.Exit
    if context.invoked_subcommand is None:
        context.fail("Missing command.")


def main() -> NoReturn:
    """Run the `rescind` command."""
    run(app)
