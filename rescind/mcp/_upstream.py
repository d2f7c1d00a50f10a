"""The connection to the MCP server behind the proxy."""

import asyncio
import fcntl
import logging
import re
import shutil
import sys
import tempfile
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self, TypeAlias, cast

import anyio
import httpx2
import mcp_types as types
from mcp import (
    Client,
    ClientSession,
    ConnectionClosedError,
    MCPError,
    SessionNotFoundError,
    StdioServerParameters,
    stdio_client,
)
from mcp.client.streamable_http import streamable_http_client
from mcp.shared.dispatcher import ProgressFnT
from mcp.shared.message import SessionMessage
from mcp_types.version import MODERN_PROTOCOL_VERSIONS
from pydantic import TypeAdapter

from rescind.evidence import NothingHappened
from rescind.mcp._responses import JsonObject

_LOG = logging.getLogger(__name__)

NotificationHandler: TypeAlias = Callable[[types.ServerNotification], Awaitable[None]]

_RAW_RESULT: TypeAdapter[Any] = TypeAdapter(JsonObject)
"""The SDK's models would drop the fields that they do not know."""

_MAX_TOOL_PAGES = 1_000
_HTTP_TIMEOUT = httpx2.Timeout(10, read=None)  # callers limit their own wait


@dataclass(frozen=True, kw_only=True)
class UpstreamConfig:
    """How to reach a server: either a command that speaks stdio, or the URL of a streamable HTTP endpoint."""

    command: Sequence[str] = ()
    env: Mapping[str, str] = field(default_factory=dict[str, str])
    cwd: str | None = None
    url: str | None = None
    headers: Mapping[str, str] = field(default_factory=dict[str, str], repr=False)


class Upstream:
    """A client of one server, which reconnects at the next request if the server has gone.

    Requests raise `NothingHappened` if they were not sent, `ConnectionClosedError` if the response was lost, and
    another `MCPError` if the server returned one.

    Args:
        config: The server.
        prefer_handshake: Use a protocol revision before 2026-07-28 if the server has one.
        connect_timeout: Seconds after which a server that has not answered the handshake is given up.
        on_notification: Receives the server's notifications.
        client_options: Further arguments of `mcp.Client`, such as callbacks.
    """

    def __init__(
        self,
        config: UpstreamConfig,
        *,
        prefer_handshake: bool = False,
        connect_timeout: float = 60.0,
        on_notification: NotificationHandler | None = None,
        client_options: Mapping[str, Any] | None = None,
    ) -> None:
        self.config = config
        self._connect_timeout = connect_timeout
        self._mode = "legacy" if prefer_handshake else "auto"
        self._on_notification = on_notification
        self._client_options = dict(client_options or {})
        self._session: ClientSession | None = None
        self._connecting: asyncio.Future[Client] | None = None
        self._disconnected = asyncio.Event()
        self._connections: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> Self:
        """Connect, or raise `NothingHappened` with the reason."""
        try:
            await self.connect()
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        """Disconnect, and stop a server that runs as a child process."""
        self._disconnected.set()
        if self._connecting and not self._connecting.done():
            for connection in self._connections:
                connection.cancel()
        await asyncio.gather(*self._connections, return_exceptions=True)

    @property
    def session(self) -> ClientSession:
        """The latest session, which has the server's description."""
        assert self._session is not None  # noqa: S101  (set by __aenter__)
        return self._session

    @property
    def name(self) -> str:
        """The name that the server reports."""
        return self.session.server_info.name if self.session.server_info else ""

    @property
    def uses_handshake(self) -> bool:
        """Whether the connection uses a protocol revision before 2026-07-28."""
        return self.session.protocol_version not in MODERN_PROTOCOL_VERSIONS

    async def connect(self) -> Client:
        """Return the connected client, and connect first if necessary."""
        if self._connecting is None or self._disconnected.is_set():
            self._connecting = asyncio.get_running_loop().create_future()
            self._disconnected = asyncio.Event()
            connection = asyncio.create_task(self._keep_connected(self._connecting, self._disconnected))
            self._connections.add(connection)
            connection.add_done_callback(self._connections.discard)
        return await asyncio.shield(self._connecting)

    async def request(
        self, method: str, params: Mapping[str, Any] | None, on_progress: ProgressFnT | None = None
    ) -> JsonObject:
        """Send a request and return its result exactly as the server sent it."""
        request = types.Request[JsonObject | None, str](
            method=method, params=None if params is None else dict(params)
        )
        with suppress(SessionNotFoundError):  # the server was restarted, and has not looked at the request
            return await self._send(request, on_progress)
        return await self._send(request, on_progress)

    async def notify(self, notification: types.ClientNotification) -> None:
        """Send a notification, unless the server has gone."""
        with suppress(MCPError, anyio.BrokenResourceError, anyio.ClosedResourceError):
            await self.session.send_notification(notification)

    async def list_tools(self) -> list[types.Tool]:
        """Return the tools of all pages."""
        client = await self.connect()
        tools = list[types.Tool]()
        cursor = None
        for _ in range(_MAX_TOOL_PAGES if client.server_capabilities.tools else 0):
            page = await client.list_tools(cursor=cursor)
            tools += page.tools
            if not (cursor := page.next_cursor):
                break
        return tools

    async def call_tool(self, name: str, arguments: JsonObject | None = None) -> types.CallToolResult:
        """Call a tool."""
        result = await self.request("tools/call", {"name": name, "arguments": arguments or {}})
        return types.CallToolResult.model_validate(result)

    async def _send(self, request: types.Request[Any, str], on_progress: ProgressFnT | None) -> JsonObject:
        client = await self.connect()
        disconnected = self._disconnected
        try:
            result = await client.session.send_request(request, _RAW_RESULT, progress_callback=on_progress)
        except SessionNotFoundError:
            disconnected.set()
            raise
        except ConnectionClosedError as error:
            if isinstance(error.__cause__, httpx2.ConnectError | httpx2.ConnectTimeout):
                raise self._build_connection_error(error.__cause__) from error
            raise
        return cast("JsonObject", result)

    async def _keep_connected(self, connected: asyncio.Future[Client], disconnected: asyncio.Event) -> None:
        """Own one connection. The SDK's task groups must be entered and left by the same task."""
        try:
            async with AsyncExitStack() as stack:
                async with self._limit_handshake():
                    client, closed = await self._open_client(stack)
                    self._session = client.session
                    await self._listen_for_list_changes(client, stack)
                connected.set_result(client)
                waits = [asyncio.create_task(event.wait()) for event in (closed, disconnected)]
                stack.callback(lambda: [wait.cancel() for wait in waits])
                await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
                disconnected.set()
        except Exception as error:  # noqa: BLE001  (passed to the callers that wait)
            if connected.done():
                _LOG.warning("The connection to the MCP server failed: %s", describe_error(error))
            else:
                connected.set_exception(self._build_connection_error(error))
        finally:
            disconnected.set()

    @asynccontextmanager
    async def _limit_handshake(self) -> AsyncGenerator[None]:
        message = "The MCP server has not answered the handshake yet. Waiting up to %g seconds."
        reminder = asyncio.get_running_loop().call_later(
            self._connect_timeout / 6, _LOG.warning, message, self._connect_timeout
        )
        try:
            async with asyncio.timeout(self._connect_timeout):
                yield
        except TimeoutError:
            raise TimeoutError(
                f"it did not answer the handshake within {self._connect_timeout:g} seconds (a higher --timeout "
                "allows more)"
            ) from None
        finally:
            reminder.cancel()

    async def _open_client(self, stack: AsyncExitStack) -> tuple[Client, asyncio.Event]:
        closed = asyncio.Event()
        client = Client(
            _report_end(_open_transport(self.config), closed),
            mode=self._mode,
            cache=None,
            validate_tool_results=False,
            message_handler=self._handle_message,
            **self._client_options,
        )
        try:
            return await stack.enter_async_context(client), closed
        except Exception as error:
            cause = _find_root_error(error)
            if (
                self._mode == "auto"
                or not isinstance(cause, MCPError)
                or isinstance(cause, ConnectionClosedError)
            ):
                raise
        self._mode = "auto"  # the server rejected the handshake, so it may only have a later revision
        return await self._open_client(stack)

    async def _listen_for_list_changes(self, client: Client, stack: AsyncExitStack) -> None:
        """Since 2026-07-28 a server sends these only on request. They also reach the message handler."""
        offered = client.server_capabilities
        lists = {"tools": offered.tools, "prompts": offered.prompts, "resources": offered.resources}
        wanted: dict[str, Any] = {
            f"{name}_list_changed": True for name, entry in lists.items() if entry and entry.list_changed
        }
        if wanted and not self.uses_handshake:
            with suppress(MCPError):
                await stack.enter_async_context(client.listen(**wanted))

    async def _handle_message(self, message: types.ServerNotification | Exception) -> None:
        if self._on_notification and not isinstance(message, Exception):
            await self._on_notification(message)

    def _build_connection_error(self, error: BaseException) -> NothingHappened:
        # The path, the query and the arguments can contain credentials.
        url = self.config.url
        server = re.sub(r"^\w+://(?:[^/?#]*@)?|[/?#].*", "", url) if url else self.config.command[0]
        return NothingHappened(f"cannot connect to the MCP server {server}: {describe_error(error)}")


def describe_error(error: BaseException) -> str:
    """Return the message of an error, or of the first error in a group."""
    error = _find_root_error(error)
    return str(error) or type(error).__name__


def _find_root_error(error: BaseException) -> BaseException:
    members: Sequence[BaseException] = getattr(error, "exceptions", ())
    return _find_root_error(members[0]) if members else error


@asynccontextmanager
async def _open_transport(config: UpstreamConfig) -> AsyncGenerator[Any]:
    if config.url:
        async with (
            httpx2.AsyncClient(headers=dict(config.headers), timeout=_HTTP_TIMEOUT) as http,
            streamable_http_client(
                config.url, http_client=http, max_sse_event_size=None, keep_open_on_network_error=True
            ) as streams,
        ):
            yield streams
        return
    if "/" not in config.command[0] and not shutil.which(config.command[0], path=config.env.get("PATH")):
        raise FileNotFoundError("the command is not on PATH")
    descriptor, lock_file = tempfile.mkstemp(prefix="rescind-mcp-")
    watchdog = ["-I", "-S", str(Path(__file__).with_name("_watchdog.py")), lock_file]
    server = StdioServerParameters(
        command=sys.executable, args=[*watchdog, *config.command], env=dict(config.env), cwd=config.cwd
    )
    async with await anyio.open_file(descriptor, "rb"):
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        async with stdio_client(server, errlog=sys.__stderr__ or sys.stderr) as streams:
            yield streams


@asynccontextmanager
async def _report_end(transport: Any, closed: asyncio.Event) -> AsyncGenerator[Any]:
    """Set `closed` when the server's output ends. Otherwise the next write would look as if its response was lost."""
    async with transport as (incoming, outgoing), relay_messages(incoming, on_end=closed.set) as relayed:
        yield relayed, outgoing


@asynccontextmanager
async def relay_messages(
    incoming: Any, *, first: Sequence[SessionMessage | Exception] = (), on_end: Callable[[], None]
) -> AsyncGenerator[Any]:
    """Yield a stream with the messages in `first`, followed by those of `incoming`."""
    sender, receiver = anyio.create_memory_object_stream[SessionMessage | Exception](len(first))

    async def relay() -> None:
        with sender, suppress(anyio.BrokenResourceError, anyio.ClosedResourceError):
            for message in first:
                sender.send_nowait(message)
            async for message in incoming:
                await sender.send(message)
        on_end()

    with receiver:
        async with anyio.create_task_group() as group:
            group.start_soon(relay)
            yield receiver
            group.cancel_scope.cancel()
