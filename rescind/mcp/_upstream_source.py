"""The tools of an upstream: reads are forwarded, declared writes can be undone, and all others are irreversible."""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

import mcp_types as types
from mcp import ConnectionClosedError, MCPError
from pydantic import JsonValue
from pydantic_core import to_json
from temporalio import activity

from rescind import Call, Request, Result, Retries, Risk, Tool
from rescind._core.ledger._views import EffectView
from rescind.evidence import NothingHappened, Unproven
from rescind.mcp._identity import HistoryOptions, identify_upstream
from rescind.mcp._responses import JsonObject, ToolCall, build_error, format_call
from rescind.mcp._roots import Roots
from rescind.mcp._sources import parse_request
from rescind.mcp._upstream import Upstream
from rescind.mcp._workflows import ChangeInput
from rescind.mcp._write_guard import current_write, mark_write_sent
from rescind.mcp.declarations import (
    Declaration,
    DeclaredTools,
    UndoPreview,
    find_bundled_declaration,
    load_declaration,
)
from rescind.mcp.declarations._models import BeforeImage
from rescind.mcp.declarations._write import NO_DEADLINE

_LOG = logging.getLogger(__name__)

UNDECLARED_TOOL = "mcp.call_tool"

_MAX_STORED_REPLY_BYTES = 600_000
_NOT_EXECUTED_CODES = (types.METHOD_NOT_FOUND, types.INVALID_PARAMS, types.URL_ELICITATION_REQUIRED)


@dataclass(frozen=True, kw_only=True)
class UpstreamOptions(HistoryOptions):
    """How to treat an upstream's tools.

    Attributes:
        declaration: A YAML file to use instead of a bundled declaration.
        use_bundled: Whether to look for a bundled declaration.
        trust_read_only_hints: Do not record undeclared tools that the server marks as read-only.
        allow_irreversible: Send a declared write that could not be undone, and record it as irreversible.
    """

    declaration: Path | None = None
    use_bundled: bool = True
    trust_read_only_hints: bool = False
    allow_irreversible: bool = False


class UndeclaredCall(Request):
    """A call of a tool that has no declaration."""

    tool: str
    arguments: dict[str, JsonValue]


class UndeclaredResult(Result):
    """The server's result (`reply`) or JSON-RPC error. Both are None if they are too large to store."""

    reply: JsonValue = None
    error: JsonValue = None


class _Hooks:
    """Implements `ProxyHooks`."""

    def __init__(self, roots: Roots) -> None:
        self._roots = roots

    async def wait_until_abandoned(self) -> None:
        if write := current_write.get():
            await write.cancellation.wait()

    def note_irreversible(self, arguments: JsonObject) -> None:
        if write := current_write.get():
            write.irreversible_arguments = arguments

    def add_roots(self, image: BeforeImage) -> BeforeImage:
        return image.model_copy(update={"roots": self._roots.uris, "uses_roots": self._roots.are_used})

    def has_roots(self, image: BeforeImage) -> bool:
        are_used = image.uses_roots or self._roots.are_used  # a new server process may not have asked yet
        return not are_used or set(image.roots or ()) == set(self._roots.uris or ())


class UpstreamSource:
    """Implements `ToolSource` for an upstream."""

    def __init__(
        self, upstream: Upstream, options: UpstreamOptions, declaration: Declaration | None, roots: Roots
    ) -> None:
        self._upstream = upstream
        self._options = options
        self._declaration = declaration
        self._declared: DeclaredTools | None = None
        is_bundled = declaration is not None and options.declaration is None
        self.identity = identify_upstream(
            upstream.name, upstream.config, declaration, options, is_bundled=is_bundled
        )
        if declaration:
            is_local = upstream.config.url is None
            self._declared = DeclaredTools(
                declaration,
                self,
                is_local=is_local,
                data_id=self.identity.upstream_id,
                transparent=True,
                guard=mark_write_sent,
                proxy=_Hooks(Roots() if is_bundled else roots),  # the bundled rules undo by absolute paths
            )
        self.concurrent_tools = frozenset([UNDECLARED_TOOL])
        self.stops_with_proxy = upstream.config.url is None
        self._hinted_reads: dict[str, bool] = {}
        self._pages: dict[str | None, JsonObject] = {}
        self.tools: Sequence[Tool[Any, Any]] = [*(self._declared or ()), self._build_undeclared_tool()]

    @classmethod
    async def load(cls, upstream: Upstream, options: UpstreamOptions, roots: Roots) -> Self:
        """Choose the declaration for the upstream's tools.

        Raises:
            DeclarationError: `options.declaration` is invalid.
        """
        listed = await upstream.list_tools()
        declaration = None
        if options.declaration:
            declaration = load_declaration(options.declaration, listed)
        elif options.use_bundled:
            declaration = find_bundled_declaration(
                upstream.name, listed, is_local=upstream.config.url is None
            )
        for warning in (
            declaration.warnings if declaration else ["No declaration applies, so no write can be undone."]
        ):
            _LOG.warning("%s", warning)
        source = cls(upstream, options, declaration, roots)
        source._note_hints([tool.model_dump(by_alias=True) for tool in listed])
        return source

    async def list_tools(self, params: JsonObject) -> JsonObject:
        """See `ToolSource`."""
        if (
            self._upstream.session.server_capabilities
            and not self._upstream.session.server_capabilities.tools
        ):
            return {"tools": []}
        cursor = params.get("cursor")
        try:
            page = await self._upstream.request("tools/list", params)
        except NothingHappened:
            if cursor not in self._pages:
                raise
            return self._pages[cursor]  # or the client could lose the history along with the server
        self._note_hints(page["tools"])
        if self._declaration:
            for tool in page["tools"]:
                tool["inputSchema"] = self._declaration.hide_added_arguments(
                    tool["name"], tool["inputSchema"]
                )
        self._pages[cursor] = page
        return page

    async def is_read(self, name: str) -> bool:
        """See `ToolSource`."""
        if self._declaration and name in self._declaration.reads | self._declaration.writes:
            return name in self._declaration.reads
        return self._options.trust_read_only_hints and self._hinted_reads.get(name, False)

    async def read(self, call: ToolCall) -> JsonObject:
        """See `ToolSource`."""
        return await self._upstream.request("tools/call", call.params, call.on_progress)

    def plan_irreversible(self, call: ToolCall) -> ChangeInput | None:
        """See `ToolSource`."""
        return _plan_undeclared(call) if self._options.allow_irreversible else None

    def plan_write(self, call: ToolCall) -> ChangeInput:
        """Pre-approve the call, as the client's permission prompt covers it, unless its risk is declared critical."""
        if self._declared is None or call.name not in self._declared:
            return _plan_undeclared(call)
        tool = self._declared[call.name]
        parse_request(tool, call)
        needs_approval = tool.risk is Risk.CRITICAL and not tool.is_reversible
        return ChangeInput(tool=tool.name, request=call.arguments, is_pre_approved=not needs_approval)

    def format_result(self, name: str, result: JsonObject) -> JsonObject | Exception | None:
        """See `ToolSource`."""
        del name
        if error := result.get("error"):
            return MCPError.from_error_data(types.ErrorData.model_validate(error))
        return result.get("reply")

    def describe_call(self, tool: str, request: JsonObject) -> str:
        """See `ToolSource`."""
        if tool == UNDECLARED_TOOL:
            return format_call(request["tool"], request["arguments"])
        return format_call(tool.partition(".")[2], request)

    def redact(self, message: str) -> str:
        """Return the message as it is, because the server's errors pass through unchanged."""
        return message

    async def preview_undo(self, effects: Sequence[EffectView]) -> Sequence[UndoPreview] | None:
        """See `ToolSource`."""
        return None if self._declared is None else await self._declared.preview_undo(effects)

    async def call_tool(self, name: str, arguments: JsonObject | None = None) -> types.CallToolResult:
        """Call a tool for a declaration: a write, a read of the state or part of a compensation."""
        reply = await self._send(name, arguments or {})
        if reply.get("resultType") == "input_required":
            return types.CallToolResult(
                content=[types.TextContent(text="the server asks for input")], is_error=True
            )
        return types.CallToolResult.model_validate(reply)

    async def _send(self, name: str, arguments: JsonObject) -> JsonObject:
        """Send a call. The client's own write keeps its metadata, and its response is kept for the client."""
        write = current_write.get()
        if write is None or write.call.name != name:
            return await self._upstream.request("tools/call", {"name": name, "arguments": arguments})
        params = write.call.params | ({"arguments": arguments} if arguments else {})
        try:
            reply = write.reply = await self._upstream.request("tools/call", params, write.call.on_progress)
        except MCPError as error:
            write.reply = None if isinstance(error, ConnectionClosedError) else error
            raise
        return reply

    async def _send_until_cancelled(self, name: str, arguments: JsonObject) -> JsonObject:
        """Send a call, and forward the client's cancellation. A server does not report how far a cancelled call got."""
        write = current_write.get()
        sending = asyncio.create_task(self._send(name, arguments))
        cancellation = asyncio.create_task((write.cancellation if write else asyncio.Event()).wait())
        try:
            await asyncio.wait([sending, cancellation], return_when=asyncio.FIRST_COMPLETED)
        finally:
            cancellation.cancel()
            sending.cancel()  # the SDK notifies the server
            await asyncio.wait([sending])
        if sending.cancelled():
            return self._give_up(name, "the client cancelled the call after it was sent")
        if isinstance(sending.exception(), ConnectionClosedError):
            return self._give_up(name, "the connection to the server closed before it responded")
        return sending.result()

    def _give_up(self, name: str, reason: str) -> JsonObject:
        """A read leaves nothing for an operator to find. It is recorded as a call that may have had an effect."""
        if not self._hinted_reads.get(name):
            raise Unproven(reason)
        return build_error(f"The call has no result: {reason}.")

    def _note_hints(self, tools: Sequence[JsonObject]) -> None:
        for tool in tools:
            annotations: JsonObject = tool.get("annotations") or {}
            self._hinted_reads[tool["name"]] = annotations.get("readOnlyHint") is True

    async def _may_have_run(self, name: str, reply: JsonObject) -> bool:
        """An error proves that nothing happened only if the tool does not exist."""
        if reply.get("isError") and name not in self._hinted_reads:
            with suppress(MCPError, NothingHappened):
                return any(tool.name == name for tool in await self._upstream.list_tools())
        return reply.get("resultType") != "input_required"

    def _build_undeclared_tool(self) -> Tool[UndeclaredCall, UndeclaredResult]:
        @activity.defn(name=UNDECLARED_TOOL)
        async def call_undeclared_tool(call: Call[UndeclaredCall]) -> UndeclaredResult:
            await self._upstream.connect()
            await mark_write_sent()
            # What a declaration adds can be a secret, so the recorded request has only the client's arguments.
            write = current_write.get()
            arguments = (write.irreversible_arguments if write else None) or call.request.arguments
            try:
                reply = await self._send_until_cancelled(call.request.tool, arguments)
            except MCPError as error:
                stored = _drop_if_large(error.error.model_dump(mode="json"))
                return UndeclaredResult(changed=error.code not in _NOT_EXECUTED_CODES, error=stored)
            return UndeclaredResult(
                changed=await self._may_have_run(call.request.tool, reply), reply=_drop_if_large(reply)
            )

        return Tool(
            name=UNDECLARED_TOOL,
            description="Call a tool of an MCP server that has no declaration. The call cannot be undone.",
            forward=call_undeclared_tool,
            risk=Risk.HIGH,
            timeout=NO_DEADLINE,
            retries=Retries(maximum_attempts=2),
        )


def _plan_undeclared(call: ToolCall) -> ChangeInput:
    request: JsonObject = {"tool": call.name, "arguments": call.arguments}
    return ChangeInput(tool=UNDECLARED_TOOL, request=request, is_pre_approved=True)


def _drop_if_large(value: JsonObject) -> JsonValue:
    return value if len(to_json(value)) <= _MAX_STORED_REPLY_BYTES else None
