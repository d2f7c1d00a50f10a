"""Builds the operator command line."""

from collections.abc import Callable
from typing import Any

import typer

from rescind._operator._connection import ServerConnector
from rescind.cli._approvals import add_approval_commands
from rescind.cli._console import add_console_command
from rescind.cli._keep import add_keep_command
from rescind.cli._ledger_resync import add_restored_command
from rescind.cli._list import add_list_command
from rescind.cli._locks import add_locks_command
from rescind.cli._options import CommandGroup, HelpPanel
from rescind.cli._reconciliation import add_reconciliation_commands
from rescind.cli._resume import add_resume_command
from rescind.cli._show import add_show_commands
from rescind.cli._undo import add_undo_command


class _PanelOrderedGroup(CommandGroup):
    """Lists commands in `HelpPanel` order, after those that an application has put in panels of its own."""

    def list_commands(self, ctx: Any) -> list[str]:
        ranks = {panel.value: rank for rank, panel in enumerate(HelpPanel)}
        panels = {name: str(getattr(entry, "rich_help_panel", "")) for name, entry in self.commands.items()}
        return sorted(super().list_commands(ctx), key=lambda name: ranks.get(panels[name], -1))


def create_operator_app(
    connect: ServerConnector,
    *,
    ledger: Callable[[], str | None],
    command: str,
    help: str,  # noqa: A002  (the name that Typer uses)
) -> typer.Typer:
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
        description=help,
        pretty_exceptions_enable=False,
    )

    add_list_command(app, connect, ledger, command)
    add_show_commands(app, connect, ledger, command)
    add_approval_commands(app, connect, ledger, command)
    add_undo_command(app, connect, ledger, command)
    add_reconciliation_commands(app, connect, ledger, command)
    add_resume_command(app, connect, ledger, command)
    add_keep_command(app, connect, ledger)
    add_locks_command(app, connect, ledger)
    add_console_command(app, connect, ledger, command)
    add_restored_command(app, connect, ledger)
    return app
