"""The `console` command, which serves the operator console."""

import asyncio
import importlib.util
from collections.abc import Callable
from typing import Annotated

import typer

from rescind._operator._connection import ServerConnector
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._mcp_changes import build_ledger_options
from rescind.cli._options import HelpPanel

DEFAULT_PORT = 8234

_WEB_MODULES = ("cryptography", "httpx", "itsdangerous", "jinja2", "jwt", "starlette", "uvicorn")


def add_console_command(
    app: typer.Typer, connect: ServerConnector, ledger: Callable[[], str | None], command: str
) -> None:
    """Add the `console` command to `app`."""

    @app.command(rich_help_panel=HelpPanel.INSPECT)
    def console(
        *,
        host: Annotated[
            str, typer.Option(description="Address to listen on. A non-loopback address needs a login.")
        ] = "127.0.0.1",
        port: Annotated[int, typer.Option(ge=1, le=65535, description="Port to listen on.")] = DEFAULT_PORT,
        published_on_loopback: Annotated[
            bool,
            typer.Option(
                "--published-on-loopback",
                description="Allow any --host without a login or token, in a container that is published only "
                "on loopback.",
            ),
        ] = False,
    ) -> None:
        """Serve the web console for approvals, unresolved steps and undo.

        Without a login, open the link that this command prints. Outside
        development it includes a token, which your browser then remembers.

        To require a login, set RESCIND_OPERATORS to an operator policy that
        configures a login provider. The browser then returns to that provider for
        each decision except a retry. With a login, a decision's note and result must
        fit in about 2,500 bytes after compression.

        With a login, the console resumes sagas only one at a time, because the
        workers need a separate proof of your identity for each. To resume all sagas
        in which one activity has failed, run `rescind resume --tool NAME`.

        If several Temporal namespaces share a ledger, run a console for each. A
        console shows the whole ledger, but sends decisions only to its own
        namespace. It does not show sagas on the private servers of `rescind mcp`.

        The console stores no sessions, so you can run several replicas with the same
        RESCIND_CONSOLE_SESSION_KEY. Their health check, /health, needs no login.

        A saga's page shows times in UTC, and masks sensitive fields. If a problem
        has changed since you opened its page, for example because a colleague
        resolved it, your decision is not sent. Reload the page and decide again.

        The start page shows the 50 oldest cases of each kind. It keeps itself up to
        date, as do the list of sagas and a saga's page, except while you fill in a
        form. Without JavaScript, the start page and a running saga's page reload.

        The search takes a reference, or all or part of an ID, and combines with the
        filters. A part from the middle of an ID is sought among the newest 1,000
        sagas that meet the filters.

        A bulk action reaches only the steps that its preview listed, at most 5,000,
        and reports a result for each. It skips those that have changed since. Keep
        its page open, because leaving it stops the remaining retries. If a deploy
        changes a step's arguments during the preview of a resume, you must confirm
        a new preview.

        If a worker crashes during the preview of an undo, the page can take 150
        seconds to report the failure.
        """
        _require_web_extra()
        from rescind.console._config import ConsoleConfig  # noqa: PLC0415  (an optional layer)
        from rescind.console._server import serve  # noqa: PLC0415  (likewise)

        dsn = _require_shared_ledger(ledger())
        config = ConsoleConfig.load(
            host, port, is_published_on_loopback=published_on_loopback, command=command
        )
        asyncio.run(serve(config, connect, dsn, host, port, is_published_on_loopback=published_on_loopback))


def find_missing_web_modules() -> list[str]:
    """Return the modules of the extra `web` that are not installed."""
    return [name for name in _WEB_MODULES if importlib.util.find_spec(name) is None]


def _require_web_extra() -> None:
    if missing := find_missing_web_modules():
        raise Stopped(
            f"The console needs the extra `web` (missing: {', '.join(missing)}). Nothing was started. Install "
            "`rescind[web]`.",
            ExitCode.BAD_INPUT,
        )


def _require_shared_ledger(dsn: str | None) -> str:
    """Reject the MCP backend, which is private to one user, whereas every local user can reach a loopback port."""
    if not dsn or build_ledger_options(dsn):
        raise Stopped(
            "Cannot start the console: no ledger DSN is configured, and it does not serve the backend of "
            "`rescind mcp`. Run `rescind dev` or set RESCIND_LEDGER_DSN.",
            ExitCode.UNREACHABLE,
        )
    return dsn
