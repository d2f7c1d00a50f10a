"""The command `rescind`: a project to begin with, its servers, and the operators' commands for any application."""

import os
from typing import NoReturn

from rescind.cli._connection import Server, connect, place, profile
from rescind.cli._dev import dev
from rescind.cli._doctor import doctor_command
from rescind.cli._exit import run
from rescind.cli._init import init
from rescind.cli._operator_app import operators
from rescind.ledger.__main__ import app as ledger_commands
from rescind.ledger._discovery import servers_here


async def server() -> Server:
    """The server that the environment names, else the one that runs for this folder, else localhost:7233."""
    found = servers_here()
    client = await connect()
    return Server(
        client, place(profile()), found.web_ui if found else None, os.environ.get("RESCIND_LEDGER_DSN")
    )


def ledger() -> str | None:
    """The ledger's connection string."""
    servers_here()
    return os.environ.get("RESCIND_LEDGER_DSN")


app = operators(
    server,
    ledger=ledger,
    command="rescind",
    help="Take back what workflows did. `rescind init` makes a project to begin with, `rescind dev` runs its servers; "
    "the other commands are for the sagas of any application, where TEMPORAL_ADDRESS and RESCIND_LEDGER_DSN say, or of "
    "what runs for this folder.",
)
app.command()(init)
app.command()(dev)
doctor_command(app, server, ledger)
app.add_typer(ledger_commands, name="ledger")


def main() -> NoReturn:
    """Run the command that the command line names."""
    run(app)
