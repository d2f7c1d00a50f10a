"""The `mcp` commands, which serve an MCP server's or an application's tools with a history and undo."""

import asyncio
import math
import os
import re
import traceback
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NoReturn
from urllib.parse import urlsplit

import typer

from rescind._core.contract._errors import RescindError
from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._formatting import escape_control_characters
from rescind._operator._errors import ExitCode, Stopped
from rescind.cli._exit import leave
from rescind.cli._options import HelpPanel
from rescind.cli._run_worker import configure_logging
from rescind.cli._tools import ToolLoader, resolve_tool_names
from rescind.evidence import NothingHappened

if TYPE_CHECKING:
    from rescind.mcp._server import ProxyServer

PROXY_SETTINGS = {"allow_interspersed_args": False}
"""Everything from the server's command onwards belongs to the server, even without `--`."""

_DEFAULT_TIMEOUT_SECONDS = 20.0

_EXIT_SECONDS = 45.0
"""Longer than the proxy's own waits for running writes and for its worker."""


def _validate_timeout(seconds: float) -> float:
    if not (math.isfinite(seconds) and seconds >= 1):
        raise typer.BadParameter("must be at least 1 second")
    return seconds


_TimeoutOption = Annotated[
    float,
    typer.Option(callback=_validate_timeout, description="Seconds for which a call may wait to be sent."),
]
_PrefixOption = Annotated[
    str | None,
    typer.Option(metavar="NAME", description="Prefix for the proxy's own tools, as in NAME_rescind_undo."),
]
_IgnoreEnvOption = Annotated[
    list[str] | None,
    typer.Option(
        metavar="VARIABLE", description="Keep the history when this variable's value changes. Repeatable."
    ),
]


def proxy(
    command: Annotated[
        list[str] | None,
        typer.Argument(metavar="COMMAND", description="The server's command and arguments, after --."),
    ] = None,
    *,
    url: Annotated[
        str | None, typer.Option(description="A streamable HTTP server, instead of a command.")
    ] = None,
    header: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME=VARIABLE", description="HTTP header, read from an environment variable. Repeatable."
        ),
    ] = None,
    declaration: Annotated[
        Path | None,
        typer.Option(description="YAML file of compensations. Default: a bundled one."),
    ] = None,
    bundled: Annotated[
        bool, typer.Option(description="Use a bundled declaration if one matches the server.")
    ] = True,
    trust_read_only_hints: Annotated[
        bool,
        typer.Option(
            "--trust-read-only-hints",
            description="Do not record undeclared tools that claim to be read-only.",
        ),
    ] = False,
    allow_irreversible: Annotated[
        bool,
        typer.Option(
            "--allow-irreversible",
            description="Send a write that could not be undone, instead of refusing it.",
        ),
    ] = False,
    name: Annotated[
        str | None, typer.Option(description="Keep a separate history of writes under this name.")
    ] = None,
    prefix: _PrefixOption = None,
    ignore_env: _IgnoreEnvOption = None,
    timeout: _TimeoutOption = _DEFAULT_TIMEOUT_SECONDS,
) -> None:
    """Run an MCP server behind a proxy that records its writes and can undo them.

    Put `rescind mcp --` before the server's command in your MCP client's
    configuration.

    The proxy keeps a history of the server's writes, and a later session can undo
    them if it starts the same server. For that, the command or URL, --name and
    the name of the declaration (the YAML file of compensations) must be
    unchanged. So must the following:

    - With a declaration that is bundled with Rescind: the environment variables
      that the declaration or the command names. The working directory counts too,
      unless the server's data has an absolute path.
    - With --url: the headers, and the variables that the declaration names.
    - With any other server: the working directory, and all environment variables
      except those of the terminal, the desktop and the MCP client.

    If every session starts with an empty history, a variable probably changes
    each time. To find it, compare the `start.json` files in Rescind's data
    folder. Then pass its name to --ignore-env.

    The server must start within three times --timeout. If it exits, it is
    restarted at the next call. Once a call is sent, only the client's timeout
    applies, up to seven days.

    If the proxy cannot start, the MCP client gets the reason when it connects. An
    invalid option is reported only on standard error.

    If the proxy is killed while it undoes several changes, it finishes undoing
    the current one at its next start, before it accepts a write. Repeat the undo
    for the other changes.
    """
    with _require_mcp_extra():
        from rescind.mcp._proxy import serve_upstream  # noqa: PLC0415  (an optional layer)
        from rescind.mcp._upstream import UpstreamConfig  # noqa: PLC0415  (an optional layer)
        from rescind.mcp._upstream_source import UpstreamOptions  # noqa: PLC0415  (an optional layer)

    async def serve(server: ProxyServer) -> None:
        """Check the options here, so that the client is told what is wrong with them."""
        _validate_target(command, url, header)
        header_variables = dict(map(_parse_header, header or ()))
        if declaration and (declaration.is_dir() or not declaration.exists()):
            raise typer.BadParameter(f"the declaration {declaration} is not a file")
        headers = {name: _read_header(name, variable) for name, variable in header_variables.items()}
        # The server has no use for the ledger's password or the encryption keys.
        env = {key: value for key, value in os.environ.items() if not key.startswith("RESCIND_")}
        config = UpstreamConfig(command=command or (), env=env, url=url, headers=headers)
        options = UpstreamOptions(
            declaration=declaration,
            use_bundled=bundled,
            trust_read_only_hints=trust_read_only_hints,
            allow_irreversible=allow_irreversible,
            name=name,
            ignored_variables=ignore_env or (),
            header_variables=header_variables,
        )
        await serve_upstream(server, config, options, prefix=prefix)

    _serve_and_exit(serve, timeout)


def mcp_command(app: typer.Typer, tools: ToolLoader, *, command: str) -> None:
    """Add the `mcp` command, which serves an application's tools to an MCP client. It needs the extra `mcp`.

    Args:
        app: The application's command line.
        tools: Returns the tools. Called before the servers are chosen, so it may set their variables.
        command: How users invoke the program, for printed hints.
    """

    @app.command(name="mcp", rich_help_panel=HelpPanel.RUN)
    def serve(
        *,
        tool: Annotated[
            list[str] | None, typer.Option(description="Serve only this tool. Repeatable.")
        ] = None,
        name: Annotated[
            str, typer.Option(description="Name of the history, within the current folder.")
        ] = "catalogue",
        prefix: _PrefixOption = None,
        ignore_env: _IgnoreEnvOption = None,
        timeout: _TimeoutOption = _DEFAULT_TIMEOUT_SECONDS,
    ) -> None:
        """Serve the tools over MCP, with a history and undo. Irreversible tools wait for `approve`."""
        with _require_mcp_extra():
            from rescind.mcp._identity import HistoryOptions  # noqa: PLC0415  (an optional layer)
            from rescind.mcp._proxy import serve_catalogue  # noqa: PLC0415  (an optional layer)

        def load_tools() -> tuple[list[AnyTool], list[str] | None]:
            loaded = list(tools())
            return loaded, resolve_tool_names(loaded, tool) if tool else None

        options = HistoryOptions(name=name, ignored_variables=ignore_env or ())
        _serve_and_exit(
            lambda server: serve_catalogue(
                server, load_tools, options=options, command=command, prefix=prefix
            ),
            timeout,
        )


def _validate_target(command: list[str] | None, url: str | None, headers: list[str] | None) -> None:
    if bool(command) == bool(url):
        raise typer.BadParameter("pass either the server's command after --, or --url")
    if headers and not url:
        raise typer.BadParameter("--header needs --url")
    if url and not _is_http_url(url):
        raise typer.BadParameter("--url must be an http:// or https:// URL with a valid host and port")


def _is_http_url(url: str) -> bool:
    with suppress(ValueError):
        parts = urlsplit(url)
        return bool(re.fullmatch(r"https?://\S+", url) and parts.hostname and parts.port != 0)
    return False


def _parse_header(option: str) -> tuple[str, str]:
    """Errors do not quote the option, which may be the secret itself."""
    match = re.fullmatch(r"([\w-]+)=(\w+)", option, re.ASCII)
    if match is None:
        raise typer.BadParameter(
            "--header takes a header's name and a variable's name: Authorization=MY_TOKEN"
        )
    return match[1], match[2]


def _read_header(name: str, variable: str) -> str:
    value = os.environ.get(variable, "").strip()
    if not (value and value.isascii() and value.isprintable()):
        raise typer.BadParameter(f"the variable for the header {name} is not set to one line of ASCII text")
    return value


@contextmanager
def _require_mcp_extra() -> Generator[None]:
    try:
        yield
    except ModuleNotFoundError as error:
        raise Stopped(
            f"Cannot serve MCP: the module {error.name} is missing. Nothing was started. Install Rescind again with "
            "the extra `mcp`, on Linux or macOS.",
            ExitCode.BAD_INPUT,
        ) from None


def _serve_and_exit(serve: Callable[[ProxyServer], Awaitable[None]], timeout: float) -> NoReturn:
    """Serve, then exit from inside the event loop: the thread that reads standard input cannot be joined."""
    from rescind.mcp._server import ProxyServer  # noqa: PLC0415  (an optional layer)

    configure_logging()

    async def serve_until_done(server: ProxyServer) -> NoReturn:
        try:
            await serve(server)
        except asyncio.CancelledError:
            leave(ExitCode.INTERRUPTED)
        except Exception as error:  # noqa: BLE001  (top-level handler)
            message, failure = _explain_failure(error)
            with suppress(OSError):
                typer.echo(escape_control_characters(message), err=True)
            await server.reject_handshake(message)
            leave(failure)
        leave(ExitCode.DONE)

    async def run() -> None:
        server = ProxyServer(timeout)
        async with server.open():
            # If standard output breaks, the SDK cancels this task again and again, so it could never clean up.
            serving = asyncio.create_task(serve_until_done(server))
            try:
                await asyncio.wait([serving])
            finally:
                serving.cancel()
                await server.wait_uncancelled(serving, _EXIT_SECONDS)
                leave(ExitCode.INTERRUPTED)

    asyncio.run(run())
    leave(ExitCode.DONE)


def _explain_failure(error: Exception) -> tuple[str, ExitCode]:
    if isinstance(error, Stopped):
        return str(error), error.code
    if isinstance(error, typer.BadParameter):
        return f"The proxy did not start: {error.message}", ExitCode.BAD_INPUT
    if isinstance(error, NothingHappened):
        return (
            f"The proxy did not start: {error}. Check that the server works without it.",
            ExitCode.UNREACHABLE,
        )
    if isinstance(error, RescindError):
        return f"The proxy did not start:\n{error}", ExitCode.BAD_INPUT
    return "".join(traceback.format_exception(error)), ExitCode.OUR_BUG
