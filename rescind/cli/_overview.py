"""`rescind --help` and `rescind --version`, which import no command."""

from typing import Annotated

import typer

from rescind.cli._options import CommandGroup, HelpPanel

DESCRIPTION = (
    "Inspect, approve and undo sagas on Temporal.\n\nCommands connect to TEMPORAL_ADDRESS and RESCIND_LEDGER_DSN, or "
    "to the servers that `rescind dev` runs for the current directory, or else to the backend of `rescind mcp`."
)

# The first paragraph of each command's docstring, in the order of registration. A test compares the two.
_SUMMARIES = {
    HelpPanel.DEVELOP: {
        "init": "Create an example project: activities with compensations, a workflow, a worker, a starter and tests.",
        "dev": "Run Temporal, its Web UI and a PostgreSQL ledger locally until Ctrl-C. Data is kept between runs.",
        "tools": "List the ready-made tools, how to import them, and the extras that add more.",
        "mcp": "Run an MCP server behind a proxy that records its writes and can undo them.",
    },
    HelpPanel.INSPECT: {
        "list": "List recent sagas, or those that match all of the given filters.",
        "show": "Show a saga's status, the state of each step and what the saga waits for.",
        "watch": "Follow a saga until it ends. The exit code reports its outcome.",
        "events": "Show a saga's journal: every recorded state change.",
        "locks": "List the sagas that have or wait for resource locks.",
        "console": "Serve the web console for approvals, unresolved steps and undo.",
    },
    HelpPanel.APPROVE: {
        "approvals": "List the steps that are waiting for approval.",
        "approve": "Approve a waiting step, or repeat a failed step that waits.",
        "reject": "Refuse a step's approval, or give up on a failed step that waits.",
    },
    HelpPanel.RECOVER: {
        "undo": "Preview and undo all or part of a completed saga.",
        "unresolved": "List the steps that need an operator, and sagas that are unfinished or make no progress.",
        "retry": "Retry a failed undo, or the lookup of a step whose outcome is unknown.",
        "resolve": "Record that a step was undone manually.",
        "waive": "Leave a step's effect in place and mark the step resolved.",
        "confirm": "Record that a step took effect, so that its saga can proceed.",
        "absent": "Record that a step whose outcome was unknown had no effect.",
        "hold": "Stop a step's retries, so that they do not repeat what you do manually.",
        "reopen": "Withdraw a mistaken resolve, waive or absent, so that the step is unresolved again.",
        "resume": "Continue a saga that waits after a failure, or stopped after its pivot.",
        "keep": "Stop a running or unfinished saga and keep its effects.",
    },
    HelpPanel.MAINTAIN: {
        "restored": "Repair the ledger after restoring a backup, or after an undetected failover.",
        "replay": "Replay the open workflows with new code, before you deploy it.",
        "doctor": "Check Temporal, the ledger and the workers, and suggest fixes.",
        "ledger": "Install, verify, export or purge the ledger database.",
    },
}


def handle_global_options(
    context: typer.Context,
    *,
    version: Annotated[bool, typer.Option("--version", description="Print the version and exit.")] = False,
) -> None:
    """Handle the options that precede the command name."""
    if version:
        from importlib import metadata  # noqa: PLC0415  (slow to import)

        typer.echo(f"rescind {metadata.version('rescind')}")
        raise typer.Exit
    if context.invoked_subcommand is None:
        context.fail("Missing command.")


def create_overview_app() -> typer.Typer:
    """Create an application that lists the commands but cannot run them."""
    app = typer.Typer(
        cls=CommandGroup,
        add_completion=False,
        no_args_is_help=True,
        description=DESCRIPTION,
        pretty_exceptions_enable=False,
    )
    app.callback(invoke_without_command=True)(handle_global_options)
    for panel, summaries in _SUMMARIES.items():
        for name, summary in summaries.items():
            app.command(name, description=summary, rich_help_panel=panel)(lambda: None)
    return app
