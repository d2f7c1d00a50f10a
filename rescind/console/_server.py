"""Runs the console on a socket until it is stopped."""

import socket
from dataclasses import replace

import typer
import uvicorn

from rescind._core.ledger._development import is_in_development
from rescind._operator._connection import ServerConnector, profile
from rescind._operator._errors import ExitCode, Stopped
from rescind.console._app import create_app
from rescind.console._backend import Backend
from rescind.console._config import ConsoleConfig
from rescind.console._token import load_token
from rescind.ledger import LedgerError

_SHUTDOWN_SECONDS = 5


def listen(host: str, port: int) -> socket.socket:
    """Return a listening socket, or raise `Stopped`."""
    try:
        return socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    except OSError as error:
        message = f"Cannot start the console on {host}, port {port}: {error.strerror}. Choose another --host or --port."
        raise Stopped(message, ExitCode.BAD_INPUT) from None


def create_server(config: ConsoleConfig, backend: Backend) -> uvicorn.Server:
    """Return the HTTP server. It keeps no access log, because URLs contain login codes."""
    options = uvicorn.Config(
        create_app(config, backend),
        log_config=None,
        access_log=False,
        server_header=False,
        proxy_headers=False,
        ws="none",
        timeout_graceful_shutdown=_SHUTDOWN_SECONDS,
    )
    return uvicorn.Server(options)


async def serve(
    config: ConsoleConfig,
    connect: ServerConnector,
    dsn: str,
    host: str,
    port: int,
    *,
    is_published_on_loopback: bool,
) -> None:
    """Serve until SIGINT or SIGTERM. An unreachable server is reported, and is tried again by each request."""
    backend = Backend(connect, dsn, profile().namespace or "default")
    try:
        server = await backend.connect()
        backend.namespace = server.client.namespace
        config = replace(config, web_ui=config.web_ui or server.web_ui)
    except Stopped as stopped:
        problem = str(stopped).partition("\n")[0]
        typer.echo(f"{problem}\nThe pages work without Temporal, but decisions do not.", err=True)
    if not (config.has_login or is_published_on_loopback or await _is_known_development(backend)):
        config = replace(config, token=load_token())
    http = create_server(config, backend)
    listener = listen(host, port)
    if config.has_login:
        mode = "with a login"
    elif config.is_read_only:
        mode = "read-only"
    else:
        mode = "without a login"
    link = f"{config.url}/?token={config.token}" if config.token else config.url
    typer.echo(f"The console is at {link} ({mode}).")
    await http.serve([listener])


async def _is_known_development(backend: Backend) -> bool:
    """A ledger that does not respond may be that of production."""
    try:
        return await is_in_development(await backend.open_ledger())
    except LedgerError:
        return False
