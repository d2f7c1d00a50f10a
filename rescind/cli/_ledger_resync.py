"""The `restored` command, which resyncs a ledger that was restored from a backup."""

import asyncio
from collections.abc import Callable

import typer
from temporalio.service import RPCError

from rescind.cli._connection import ServerConnector, fetch_namespace_id
from rescind.cli._exit import ExitCode, Stopped
from rescind.cli._find_saga import open_ledger
from rescind.cli._options import HelpPanel, WhoOption, get_login_name
from rescind.ledger import LedgerBehind
from rescind.protocol._formatting import escape_control_characters
from rescind.protocol._states import RecordState
from rescind.recovery import fetch_sweep_count, reconcile_restored_ledger

_LOST_STEP_MESSAGES = {
    RecordState.IN_DOUBT: "in doubt; it may have been called, and the ledger lost its record",
    RecordState.INTENDED: "it may have been called; it will be settled like a call whose response was lost",
}


def add_restored_command(
    app: typer.Typer, connect: ServerConnector, ledger: Callable[[], str | None]
) -> None:
    """Add the `restored` command to `app`."""

    @app.command(rich_help_panel=HelpPanel.MAINTAIN)
    def restored(*, who: WhoOption = None) -> None:
        """Resync the ledger with Temporal after restoring a backup.

        Stop all workers first. Steps that may have run since the backup are marked in doubt.

        Exit codes: 0 in sync; 4 Temporal or the ledger is unreachable, and sagas remain blocked.
        """
        asyncio.run(resync_ledger(connect, ledger(), who or get_login_name()))


async def resync_ledger(connect: ServerConnector, dsn: str | None, who: str) -> None:
    """Resync the ledger and print the affected steps. Safe to retry if it raises `Stopped`."""
    server = await connect()
    try:
        async with open_ledger(dsn) as ledger:
            namespace = await fetch_namespace_id(server.client)
            try:
                await ledger.compare(namespace, await fetch_sweep_count(server.client), is_look=False)
            except LedgerBehind as error:
                typer.echo(f"{str(error).partition(':')[0]}.")
            else:
                typer.echo("The ledger is in sync with Temporal; nothing was changed.")
                return
            lost_steps = await reconcile_restored_ledger(server.client, ledger, namespace)
            for key, state in lost_steps.items():
                typer.echo(escape_control_characters(f"{key}: {_LOST_STEP_MESSAGES[state]}"))
            await ledger.bring_in_step(namespace, who)
    except RPCError as error:
        raise Stopped(
            f"The request to Temporal at {server.where} failed: {error.message}. Sagas remain blocked. Run this "
            "command again.",
            ExitCode.UNREACHABLE,
        ) from None
    in_doubt = list(lost_steps.values()).count(RecordState.IN_DOUBT)
    typer.echo(f"The ledger is in sync again, with {in_doubt} steps in doubt. Start the workers.")
