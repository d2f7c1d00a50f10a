"""The MCP server that the client talks to. It forwards everything except tool calls unchanged."""

import asyncio
from collections.abc import AsyncGenerator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Any, Protocol, cast

import anyio
import mcp_types as types
from mcp import MCPError, ServerSession, stdio_server
from mcp.server.context import CallNext, HandlerResult, ServerRequestContext
from mcp.server.lowlevel import Server
from mcp.server.subscriptions import InMemorySubscriptionBus, ListenHandler
from mcp.shared.message import SessionMessage
from mcp.shared.subscriptions import event_from_wire
from mcp_types.version import MODERN_PROTOCOL_VERSIONS

from rescind.evidence import NothingHappened
from rescind.mcp._responses import CallRejected, JsonObject, ToolCall, build_error
from rescind.mcp._roots import Roots
from rescind.mcp._upstream import Upstream, UpstreamConfig, relay_messages
from rescind.mcp.declarations import _filesystem
from rescind_dev.client_process import identify_client_process

INSTRUCTIONS = (
    "Every write is recorded as a change. To reverse one, call this server's rescind_undo tool instead of reversing "
    "it by hand. Its rescind_history tool lists the changes."
)

_FIRST_MESSAGE_SECONDS = 1.0
"""A client has sent its first request long before this process has finished its imports."""

_HANDSHAKE_TIMEOUT_FACTOR = 3  # a launcher such as npx may have to download the server first

_FLUSH_SECONDS = 0.2  # the transport does not report when a message has been written

_REJECTION_SECONDS = 5.0
"""How long a proxy that cannot start waits for the handshake, to which it responds with the reason."""

_LOCAL_METHODS = ("initialize", "server/discover", "ping", "subscriptions/listen")
_CACHEABLE_METHODS = (
    "tools/list",
    "prompts/list",
    "resources/list",
    "resources/templates/list",
    "resources/read",
)
_CONNECTION_META_KEYS = (
    "progressToken",
    types.PROTOCOL_VERSION_META_KEY,
    types.CLIENT_INFO_META_KEY,
    types.CLIENT_CAPABILITIES_META_KEY,
)
"""They describe the client's connection. The SDK sets its own for the upstream."""


class ToolHandler(Protocol):
    """Serves the two requests that the proxy does not simply forward."""

    async def list_tools(self, params: JsonObject) -> JsonObject:
        """Return the result of `tools/list`."""
        ...

    async def call_tool(self, call: ToolCall) -> JsonObject:
        """Return the result of `tools/call`."""
        ...


class ProxyServer:
    """Serves one client over standard input and output.

    Args:
        timeout: Seconds for which a call may wait for the proxy. Once it is sent, only the client limits it.

    Attributes:
        roots: The client's roots.
        client_name: The name in the client's first request, once that has been peeked at.
        needs_handshake: Set once the upstream waits for an answer from the client.
    """

    def __init__(self, timeout: float) -> None:
        self.timeout = timeout
        self.roots = Roots()
        self.needs_handshake = asyncio.Event()
        self.client_name = ""
        self._client_info: types.Implementation | None = None
        self._is_initialized = asyncio.Event()
        self._offers_roots = False
        self._upstream: Upstream | None = None
        self._has_own_directories: bool | None = None
        self._session: ServerSession | None = None
        self._latest_request: ServerRequestContext[Any, Any] | None = None
        self._bus = InMemorySubscriptionBus()
        self._listen = ListenHandler(self._bus)
        self._streams: tuple[Any, Any] = (None, None)
        self._early_messages: list[SessionMessage | Exception] = []

    @asynccontextmanager
    async def open(self) -> AsyncGenerator[None]:
        """Take over standard input and output. Stray output goes to standard error during the block."""
        identify_client_process()  # the SDK replaces standard input with /dev/null
        async with stdio_server() as self._streams:
            yield

    async def wait_uncancelled(self, task: asyncio.Task[Any], seconds: float) -> None:
        """Wait for a task inside `open`, even after the transport has failed and cancelled that block."""
        with anyio.CancelScope(shield=True):
            await asyncio.wait([task], timeout=seconds)

    @asynccontextmanager
    async def connect_upstream(self, config: UpstreamConfig) -> AsyncGenerator[Upstream]:
        """Connect to the upstream with the client's protocol era, name and capabilities."""
        opening = await self.peek_first_request()
        params = (opening and opening.params) or {}
        meta: JsonObject = params.get("_meta") or {}
        capabilities: JsonObject = (
            params.get("capabilities") or meta.get(types.CLIENT_CAPABILITIES_META_KEY) or {}
        )
        self._offers_roots = capabilities.get("roots") is not None
        options = self._build_callback_options(capabilities)
        needs_back_channel = bool(options)
        options["client_info"] = self._client_info
        self._upstream = Upstream(  # the server may ask for roots before the block is entered
            config,
            prefer_handshake=not opening or opening.method == "initialize",
            connect_timeout=self.timeout * _HANDSHAKE_TIMEOUT_FACTOR,
            on_notification=self._forward_notification,
            client_options=options,
        )
        async with self._upstream:
            if opening and opening.method == "server/discover" and needs_back_channel:
                await self._require_same_era(opening, self._upstream)
            yield self._upstream

    async def run(self, tools: ToolHandler) -> None:
        """Serve until the client closes the connection."""

        async def dispatch(ctx: ServerRequestContext[Any, Any], call_next: CallNext) -> HandlerResult:
            if ctx.request_id is None:
                result = await call_next(ctx)
                await self._handle_notification(ctx.method)
                return result
            if ctx.method in _LOCAL_METHODS:
                return self._describe_upstream(ctx, await call_next(ctx))
            return _add_required_fields(ctx, await self._serve_request(ctx, tools))

        session = self._upstream.session if self._upstream else None
        info: JsonObject = (
            dict(session.server_info) if session and session.server_info else {"name": "rescind"}
        )
        instructions = [session.instructions if session else None, INSTRUCTIONS]
        server = Server[Any](
            **info,
            instructions="\n\n".join(filter(None, instructions)),
            on_subscriptions_listen=self._serve_subscription,
        )
        server.middleware = [dispatch]
        incoming, outgoing = self._streams
        early = self._early_messages
        self._early_messages = []
        async with relay_messages(incoming, first=early, on_end=lambda: None) as messages:
            await server.run(messages, outgoing, server.create_initialization_options())

    async def reject_handshake(self, reason: str) -> None:
        """Tell the client why the proxy cannot start. After a failed discovery probe, it tries the handshake."""
        with suppress(TimeoutError, StopAsyncIteration, anyio.ClosedResourceError, anyio.BrokenResourceError):
            async with asyncio.timeout(_REJECTION_SECONDS):
                while True:
                    item = (
                        self._early_messages.pop() if self._early_messages else await anext(self._streams[0])
                    )
                    if isinstance(item, SessionMessage) and isinstance(item.message, types.JSONRPCRequest):
                        await self._send_error(item.message, types.INTERNAL_ERROR, reason)
                        await asyncio.sleep(_FLUSH_SECONDS)
                        if item.message.method != "server/discover":
                            return

    async def _send_error(self, request: types.JSONRPCRequest, code: int, message: str) -> None:
        error = types.JSONRPCError(
            jsonrpc="2.0", id=request.id, error=types.ErrorData(code=code, message=message)
        )
        await self._streams[1].send(SessionMessage(error))

    async def peek_first_request(self) -> types.JSONRPCRequest | None:
        """Return the client's first request, which `run` serves later, and note the client's name."""
        with suppress(TimeoutError, StopAsyncIteration):
            async with asyncio.timeout(_FIRST_MESSAGE_SECONDS):
                self._early_messages.append(first := await anext(self._streams[0]))
            if isinstance(first, SessionMessage) and isinstance(first.message, types.JSONRPCRequest):
                params = first.message.params or {}
                meta: JsonObject = params.get("_meta") or {}
                with suppress(ValueError):
                    info = params.get("clientInfo") or meta.get(types.CLIENT_INFO_META_KEY)
                    self._client_info = types.Implementation.model_validate(info)
                    self.client_name = self._client_info.name
                return first.message
        return None

    async def _require_same_era(self, probe: types.JSONRPCRequest, upstream: Upstream) -> None:
        """Make the client fall back to the handshake, without which the upstream could not send it requests."""
        if upstream.uses_handshake:
            self._early_messages.clear()
            await self._send_error(probe, types.METHOD_NOT_FOUND, "Method not found")

    def _build_callback_options(self, capabilities: JsonObject) -> JsonObject:
        async def elicit(_: object, params: types.ElicitRequestParams) -> object:
            return await self._ask_client(types.ElicitRequest(params=params), types.ElicitResult)

        async def sample(_: object, params: types.CreateMessageRequestParams) -> object:
            result = types.CreateMessageResultWithTools if params.tools else types.CreateMessageResult
            return await self._ask_client(types.CreateMessageRequest(params=params), result)

        async def list_roots(_: object) -> object:
            if await self._must_hide_roots():
                message = "The directories on the server's command line apply"
                return types.ErrorData(code=types.INVALID_REQUEST, message=message)
            self.roots.are_used = True
            return await self._fetch_roots()

        options: JsonObject = {"list_roots_callback": list_roots} if self._offers_roots else {}
        if (offered := capabilities.get("elicitation")) is not None:
            options["elicitation_callback"] = elicit
            options["elicitation_capabilities"] = types.ElicitationCapability.model_validate(offered)
        if (offered := capabilities.get("sampling")) is not None:
            options["sampling_callback"] = sample
            options["sampling_capabilities"] = types.SamplingCapability.model_validate(offered)
        return options

    async def _must_hide_roots(self) -> bool:
        """The filesystem server would replace the directories to which the user has confined it.

        Only the first answer counts, because it precedes any roots. If this raises, the server gets none.
        """
        if self._has_own_directories is None and (upstream := self._upstream):
            await upstream.connect()
            is_filesystem = upstream.name == _filesystem.SERVER_NAME
            self._has_own_directories = is_filesystem and await _filesystem.has_directories(upstream)
        return bool(self._has_own_directories)

    async def _ask_client(self, request: types.ServerRequest, result: type[types.Result]) -> object:
        self.needs_handshake.set()
        await self._is_initialized.wait()  # the upstream's own handshake ends first
        if self._session is None:
            return types.ErrorData(code=types.INVALID_REQUEST, message="The client accepts no requests")
        return await self._session.send_request(request, result)

    async def _fetch_roots(self) -> object:
        answer = await self._ask_client(types.ListRootsRequest(), types.ListRootsResult)
        if isinstance(answer, types.ListRootsResult):
            self.roots.uris = [str(root.uri) for root in answer.roots]
        return answer

    async def _handle_notification(self, method: str) -> None:
        """Keep the roots current even if the upstream has not asked yet, because each change records them."""
        if method not in ("notifications/initialized", "notifications/roots/list_changed"):
            return
        is_change = method != "notifications/initialized"
        self._is_initialized.set()
        if self._upstream and self._offers_roots:
            if is_change:
                await self._upstream.notify(types.RootsListChangedNotification())
            with suppress(MCPError, ValueError):
                await self._fetch_roots()

    def _describe_upstream(
        self, context: ServerRequestContext[Any, Any], result: HandlerResult
    ) -> HandlerResult:
        """Replace the capabilities in the handshake with the upstream's."""
        if context.method == "initialize":
            self._session = context.session
        elif context.method != "server/discover":
            return result
        offered = self._upstream and self._upstream.session.server_capabilities
        # A write that became a task would be recorded before its effect.
        capabilities = (
            offered.model_dump(by_alias=True, exclude_none=True, exclude={"tasks"}) if offered else {}
        )
        return cast("JsonObject", result) | {"capabilities": {"tools": {}} | capabilities}

    async def _serve_request(self, context: ServerRequestContext[Any, Any], tools: ToolHandler) -> JsonObject:
        margin = min(2.0, self.timeout / 4)
        deadline = asyncio.get_running_loop().time() + self.timeout - margin
        params = _strip_connection_meta(context.params or {})
        is_answered = False

        async def send_progress(progress: float, total: float | None, message: str | None) -> None:
            if not is_answered:  # a write can outlast its request
                await context.session.report_progress(progress, total, message)

        wants_progress = context.meta is not None and "progress_token" in context.meta
        call = ToolCall(params, deadline, send_progress if wants_progress else None)
        self._latest_request = context
        self._is_initialized.set()  # later revisions have no handshake
        try:
            return await self._route(context.method, call, tools)
        except (NothingHappened, CallRejected) as error:
            if context.method == "tools/call":
                return build_error(str(error))
            raise MCPError(types.INTERNAL_ERROR, str(error)) from None
        finally:
            is_answered = True

    async def _route(self, method: str, call: ToolCall, tools: ToolHandler) -> JsonObject:
        if method == "tools/list":
            return await tools.list_tools(call.params)
        if method == "tools/call":
            types.CallToolRequestParams.model_validate(call.params, by_name=False)
            call.params.pop("task", None)
            return await tools.call_tool(call)
        if self._upstream is None:
            raise MCPError(types.METHOD_NOT_FOUND, "Method not found", method)
        return await self._upstream.request(method, call.params, call.on_progress)

    async def _serve_subscription(
        self, context: ServerRequestContext[Any, Any], params: types.SubscriptionsListenRequestParams
    ) -> types.SubscriptionsListenResult:
        """Serve a stream of list changes and resource updates, for a client of revision 2026-07-28."""
        uris = params.notifications.resource_subscriptions or []
        upstream = self._upstream
        async with AsyncExitStack() as stack:
            if upstream and upstream.uses_handshake:
                for uri in uris:
                    with suppress(MCPError):
                        await upstream.request("resources/subscribe", {"uri": uri})
            elif upstream and uris:
                client = await upstream.connect()
                await stack.enter_async_context(client.listen(resource_subscriptions=uris))
            return await self._listen(context, params)

    async def _forward_notification(self, notification: types.ServerNotification) -> None:
        if isinstance(notification, types.ProgressNotification):
            return  # it has the upstream's token, and is forwarded with its request
        params = notification.model_dump(by_alias=True).get("params")
        event = event_from_wire(notification.method, params)
        if self._session is not None:
            await self._session.send_notification(notification)
        elif event is not None:
            await self._bus.publish(event)
        elif (context := self._latest_request) and types.LOG_LEVEL_META_KEY in (context.meta or {}):
            # This is a log message, which the request asked for.
            await context.session.send_notification(notification)


def _strip_connection_meta(params: Mapping[str, Any]) -> JsonObject:
    stripped = dict(params)
    given: object = stripped.pop("_meta", None)
    entries = cast("JsonObject", given).items() if isinstance(given, dict) else ()
    meta = {key: value for key, value in entries if key not in _CONNECTION_META_KEYS}
    return stripped | {"_meta": meta} if meta else stripped


def _add_required_fields(context: ServerRequestContext[Any, Any], result: JsonObject) -> JsonObject:
    """Add what revision 2026-07-28 requires to a result of an earlier revision."""
    if context.protocol_version not in MODERN_PROTOCOL_VERSIONS:
        return result
    caching = {"ttlMs": 0, "cacheScope": "private"} if context.method in _CACHEABLE_METHODS else {}
    return {"resultType": "complete", **caching, **result}
