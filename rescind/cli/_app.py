"""Assembles the `rescind` command. Register a new command here, and add its summary to `_overview.py`."""

import asyncio
import os

from rescind._core.ledger._discovery import use_local_dev_servers
from rescind._operator._connection import Server, connect, format_server_address, profile
from rescind._operator._mcp_changes import (
    connect_to_user_backend,
    should_use_user_backend,
    start_user_backend,
)
from rescind.cli._dev import dev
from rescind.cli._doctor import add_doctor_command
from rescind.cli._init import init
from rescind.cli._ledger_admin import ledger_app
from rescind.cli._mcp import PROXY_SETTINGS, proxy
from rescind.cli._operator_app import create_operator_app
from rescind.cli._options import HelpPanel
from rescind.cli._overview import DESCRIPTION, handle_global_options
from rescind.cli._replay import add_replay_command
from rescind.cli._tools import list_packaged_tools


async def connect_to_server() -> Server:
    """Connect to the configured server, or else this directory's dev server, or else localhost:7233."""
    dev_servers = use_local_dev_servers()
    client = await connect()
    web_ui = dev_servers.web_ui if dev_servers else None
    return Server(client, format_server_address(profile()), web_ui, os.environ.get("RESCIND_LEDGER_DSN"))


def get_ledger_dsn() -> str | None:
    """Return the configured ledger DSN, or else that of this directory's dev server."""
    use_local_dev_servers()
    return os.environ.get("RESCIND_LEDGER_DSN")


async def _connect_to_server_or_user_backend() -> Server:
    return await (connect_to_user_backend() if should_use_user_backend() else connect_to_server())


def _get_ledger_dsn_or_start_user_backend() -> str | None:
    return asyncio.run(start_user_backend()).ledger_dsn if should_use_user_backend() else get_ledger_dsn()


app = create_operator_app(
    _connect_to_server_or_user_backend,
    ledger=_get_ledger_dsn_or_start_user_backend,
    command="rescind",
    help=DESCRIPTION,
)
app.command(rich_help_panel=HelpPanel.DEVELOP)(init)
app.command(rich_help_panel=HelpPanel.DEVELOP)(dev)
app.command("tools", rich_help_panel=HelpPanel.DEVELOP)(list_packaged_tools)
app.command("mcp", rich_help_panel=HelpPanel.DEVELOP, context_settings=PROXY_SETTINGS)(proxy)
add_replay_command(app, get_ledger_dsn)
add_doctor_command(app, connect_to_server, get_ledger_dsn)
app.add_typer(ledger_app, name="ledger", rich_help_panel=HelpPanel.MAINTAIN)
app.callback(invoke_without_command=True)(handle_global_options)
