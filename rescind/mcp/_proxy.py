"""Puts the proxy together, for an upstream or for a Python catalogue."""

import asyncio
import logging
import os
import secrets
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from mcp import MCPError
from mcp_types import INTERNAL_ERROR
from pydantic import ValidationError

from rescind import RescindError, Tool
from rescind.mcp import _history_tools
from rescind.mcp._backend import ensure_private_directory
from rescind.mcp._history_tools import HistoryTools
from rescind.mcp._identity import HistoryOptions, identify_catalogue
from rescind.mcp._recorder import Recorder
from rescind.mcp._records import StartCommand, UpstreamFolder
from rescind.mcp._responses import CallRejected, JsonObject, ToolCall
from rescind.mcp._roots import Roots, RootsLog
from rescind.mcp._server import ProxyServer
from rescind.mcp._sources import SourceIdentity, ToolSource
from rescind.mcp._tool_names import ToolNames
from rescind.mcp._upstream import Upstream, UpstreamConfig, describe_error
from rescind.mcp._upstream_source import UpstreamOptions, UpstreamSource
from rescind.mcp._write_guard import WriteGuard
from rescind.mcp._writes import WriteRunner

_LOG = logging.getLogger(__name__)

_FINISH_SECONDS = 20.0
"""How long a proxy whose client has gone waits for running writes and undos, unless the client kills it."""

_LIST_SECONDS = 3.0
"""How long the handshake waits for the tools of a server that has asked the client something, and may wait itself."""


@dataclass(frozen=True)
class _Recording:
    folder: UpstreamFolder
    recorder: Recorder
    writes: WriteRunner
    history: HistoryTools


class _Tools:
    """Routes tool calls. Implements `ToolHandler`."""

    def __init__(
        self,
        load: Callable[[], Awaitable[ToolSource]],
        command: str,
        options: HistoryOptions,
        server: ProxyServer,
        prefix: str | None,
    ) -> None:
        self._load = load
        self._command = command
        self._roots = server.roots
        self._client_name = server.client_name
        self._secret_variables = options.header_variables.values()
        self._names = ToolNames(_history_tools.DEFINITIONS, prefix)
        self._env = dict(os.environ)  # before an application's tools add their own variables
        self._source = asyncio.ensure_future(load())
        self._session = secrets.token_hex(3)
        self._recording: _Recording | None = None

    async def _load_source(self) -> ToolSource:
        """Return the source. If loading it has failed, load it again."""
        if self._source.done() and self._source.exception():
            self._source = asyncio.ensure_future(self._load())
        return await asyncio.shield(self._source)

    async def load_before_handshake(self, needs_handshake: asyncio.Event) -> None:
        """Raise the error of an invalid declaration, so that it fails the handshake, where clients show the reason."""
        asking = asyncio.ensure_future(needs_handshake.wait())
        pending: list[asyncio.Future[Any]] = [self._source, asking]
        await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
        asking.cancel()
        await asyncio.wait([self._source], timeout=_LIST_SECONDS)
        if self._source.done() and not isinstance(self._source.exception(), MCPError):
            self._source.result()

    async def list_tools(self, params: JsonObject) -> JsonObject:
        source = await self._prepare_source(None)
        page = await source.list_tools(params)
        server = source.identity.upstream_id
        theirs = [tool for tool in page["tools"] if not self._names.find_plain_name(tool["name"], server)]
        ours = [] if page.get("nextCursor") else self._names.list_definitions(server)
        return page | {"tools": [*theirs, *ours]}

    async def call_tool(self, call: ToolCall) -> JsonObject:
        try:
            source = await self._prepare_source(call.deadline)
        except MCPError as error:
            raise CallRejected(
                f"The call was not sent, because the server did not list its tools: {error}"
            ) from None
        if name := self._names.find_plain_name(call.name, source.identity.upstream_id):
            call = replace(call, params=call.params | {"name": name})
            return await self._start_recording(source).history.call(call)
        if await source.is_read(call.name):
            return await source.read(call)
        return await self._start_recording(source).writes.call(call)

    async def _prepare_source(self, deadline: float | None) -> ToolSource:
        try:
            async with asyncio.timeout_at(deadline):
                return await self._load_source()
        except MCPError:
            raise
        except TimeoutError:
            raise CallRejected(
                "The tools are still loading, so nothing was changed. Retry shortly."
            ) from None
        except Exception as error:  # noqa: BLE001  (an application's tools can raise anything while they load)
            raise CallRejected(
                f"The tools cannot be loaded, so nothing was changed: {describe_error(error)}"
            ) from None

    async def serve(self, server: ProxyServer) -> None:
        """Serve until the client closes the connection. Then raise the error of a source that did not load."""
        serving = asyncio.create_task(server.run(self))
        try:
            try:
                self._start_recording(await self._source)
            except Exception as error:  # noqa: BLE001  (each call that is affected tries again, and reports it)
                _LOG.warning("The proxy is not ready: %s", describe_error(error))
            await serving
            if self._source.done() and not isinstance(self._source.exception(), MCPError):
                self._source.result()
        finally:
            serving.cancel()
            self._names.close()
            await self._stop_recording()

    def _start_recording(self, source: ToolSource) -> _Recording:
        if self._recording is None:
            identity = source.identity
            session = self._session
            try:
                directory = ensure_private_directory()
                folder = UpstreamFolder(directory, identity.upstream_id)
                folder.create(
                    self._describe_start(identity), is_per_user=not os.environ.get("RESCIND_LEDGER_DSN")
                )
            except (RescindError, OSError) as error:
                raise CallRejected(
                    f"Nothing was changed, because writes cannot be recorded: {error}"
                ) from None
            guard = WriteGuard(folder.open_lock(identity.lock), source, session)
            recorder = Recorder(identity.upstream_id, source.tools, guard)
            log = RootsLog(directory, identity.upstream_id)
            self._recording = _Recording(
                folder,
                recorder,
                WriteRunner(
                    source,
                    recorder,
                    folder,
                    guard,
                    session=session,
                    command=self._command,
                    record_roots=lambda change: log.record(change, self._roots.uris),
                ),
                HistoryTools(
                    source, recorder, folder, guard.scheduler, session=session, client_name=self._client_name
                ),
            )
        return self._recording

    def _describe_start(self, identity: SourceIdentity) -> StartCommand:
        return StartCommand.describe_this_process(
            self._env,
            identity.lock,
            needs_cwd=identity.needs_cwd,
            required=identity.variables,
            secret=self._secret_variables,
        )

    async def _stop_recording(self) -> None:
        if recording := self._recording:
            finishing = asyncio.gather(recording.writes.finish(), recording.history.finish())
            await asyncio.wait([finishing], timeout=_FINISH_SECONDS)
            await recording.recorder.close()
            recording.folder.close()


async def serve_upstream(
    server: ProxyServer, config: UpstreamConfig, options: UpstreamOptions, *, prefix: str | None
) -> None:
    """Serve an upstream until the client closes the connection.

    Raises:
        NothingHappened: The upstream cannot be reached.
        DeclarationError: The declaration is invalid.
    """
    async with server.connect_upstream(config) as upstream:
        load = partial(_load_upstream, upstream, options, server.roots, server.timeout)
        tools = _Tools(load, "rescind", options, server, prefix)
        await tools.load_before_handshake(server.needs_handshake)
        await tools.serve(server)


async def _load_upstream(
    upstream: Upstream, options: UpstreamOptions, roots: Roots, seconds: float
) -> ToolSource:
    """Raise `MCPError` if the server does not provide a list of tools."""
    try:
        async with asyncio.timeout(seconds):
            return await UpstreamSource.load(upstream, options, roots)
    except TimeoutError:
        raise MCPError(INTERNAL_ERROR, f"tools/list was not answered within {seconds:g} seconds") from None
    except ValidationError as error:
        raise MCPError(INTERNAL_ERROR, f"the result of tools/list is invalid: {error}") from None


async def serve_catalogue(
    server: ProxyServer,
    load_tools: Callable[[], tuple[Iterable[Tool[Any, Any]], Sequence[str] | None]],
    *,
    options: HistoryOptions,
    command: str,
    prefix: str | None,
) -> None:
    """Serve Python tools like an upstream's. They are loaded in a thread, so the handshake does not wait for them."""
    identity = identify_catalogue(os.environ, options)

    def load_source() -> ToolSource:
        from rescind.mcp._catalogue_source import CatalogueSource  # noqa: PLC0415  (slow import)

        return CatalogueSource(*load_tools(), identity)

    await server.peek_first_request()
    await _Tools(partial(asyncio.to_thread, load_source), command, options, server, prefix).serve(server)
