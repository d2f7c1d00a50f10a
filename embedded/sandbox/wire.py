"""HTTP servers that can drop a connection or send invalid HTTP."""

import asyncio
import sys
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from typing import TypeAlias, cast

import uvicorn
from starlette.types import ASGIApp, Scope
from uvicorn.protocols.http.h11_impl import H11Protocol

_Endpoints: TypeAlias = tuple[tuple[str, int], tuple[str, int]]
_connections: dict[_Endpoints, asyncio.Transport] = {}
NOT_HTTP = b"\x00\xff<<this is no answer>>\r\n\r\n"
GRACE = 1  # seconds that shutdown waits for deliberately hanging calls
NOT_SERVED = 3  # uvicorn's exit code for a startup failure


class _TrackedProtocol(H11Protocol):
    """A uvicorn protocol that registers each connection by its endpoints."""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override] # matches uvicorn
        self._ends = _parse_endpoints(
            transport.get_extra_info("peername"), transport.get_extra_info("sockname")
        )
        _connections[self._ends] = transport
        super().connection_made(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        _connections.pop(self._ends, None)
        super().connection_lost(exc)


class _Server(uvicorn.Server):
    """A server that leaves signal handling to the process, which runs several servers."""

    @contextmanager
    def capture_signals(self) -> Generator[None]:
        yield


def cut(scope: Scope) -> None:
    """Abort the call's connection if it is still open."""
    if transport := _connections.get(_parse_endpoints(scope["client"], scope["server"])):
        transport.abort()


def speak_no_http(scope: Scope) -> None:
    """Send invalid HTTP and close the connection."""
    if transport := _connections.get(_parse_endpoints(scope["client"], scope["server"])):
        transport.write(NOT_HTTP)
        transport.close()


async def serve(applications: Mapping[int, ASGIApp], host: str, stopped: asyncio.Event) -> None:
    """Serve each application on its port until `stopped` is set. Exit the process if one fails to start."""
    servers = [
        _Server(_build_uvicorn_config(application, host, port)) for port, application in applications.items()
    ]
    running = [asyncio.create_task(server.serve()) for server in servers]
    stop_requested = asyncio.create_task(stopped.wait())
    await asyncio.wait([stop_requested, *running], return_when=asyncio.FIRST_COMPLETED)
    for server in servers:
        server.should_exit = True
    await asyncio.gather(*running)
    if not stop_requested.done():
        stop_requested.cancel()
        sys.exit(NOT_SERVED)


def _build_uvicorn_config(application: ASGIApp, host: str, port: int) -> uvicorn.Config:
    return uvicorn.Config(
        application,
        host=host,
        port=port,
        http=_TrackedProtocol,
        ws="none",
        log_level="warning",
        lifespan="on",
        timeout_graceful_shutdown=GRACE,
        timeout_keep_alive=60,
        backlog=2048,
    )


def _parse_endpoints(client: object, server: object) -> _Endpoints:
    return _parse_address(client), _parse_address(server)


def _parse_address(end: object) -> tuple[str, int]:
    host, port, *_ = cast("tuple[str, int]", end)
    return str(host), int(port)


__all__ = ["cut", "serve", "speak_no_http"]
