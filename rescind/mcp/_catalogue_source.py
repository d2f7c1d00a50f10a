"""The tools of a Python catalogue. Nothing is pre-approved, so irreversible tools wait for an operator."""

import asyncio
import inspect
import uuid
from collections.abc import Iterable, Sequence
from typing import Any, cast

import mcp_types as types
from mcp import MCPError
from temporalio.testing import ActivityEnvironment

from rescind import Call, Catalogue, Request, Result, Tool
from rescind._core.contract._sensitive import find_secrets, find_sensitive_names, mask_fields
from rescind._core.ledger._views import EffectView
from rescind.mcp._responses import (
    CallRejected,
    JsonObject,
    ToolCall,
    build_result,
    format_call,
)
from rescind.mcp._sources import SourceIdentity, parse_request
from rescind.mcp._upstream import describe_error
from rescind.mcp._workflows import ChangeInput
from rescind.parsing._ignored_fields import explain_ignored_fields
from rescind.plans import entry_of, mcp_tools, redact_secrets


class CatalogueSource:
    """Implements `ToolSource` for Python tools.

    Args:
        tools: The worker's tools.
        served: The names of those that the client may call. None means all.
        identity: Selects the history.
    """

    def __init__(
        self, tools: Iterable[Tool[Any, Any]], served: Sequence[str] | None, identity: SourceIdentity
    ) -> None:
        self._catalogue = Catalogue(tools)
        self.tools: Sequence[Tool[Any, Any]] = list(self._catalogue)
        self._served = {tool.name: tool for tool in self.tools if served is None or tool.name in served}
        self._definitions = [_build_definition(tool) for tool in self._served.values()]
        self.identity = identity
        self.concurrent_tools = frozenset[str]()
        self.stops_with_proxy = False

    async def list_tools(self, params: JsonObject) -> JsonObject:
        """See `ToolSource`."""
        del params
        return {"tools": self._definitions}

    async def is_read(self, name: str) -> bool:
        """See `ToolSource`."""
        if name not in self._served:
            raise MCPError(types.INVALID_PARAMS, f"Unknown tool: {name}")
        return self._served[name].read_only

    async def read(self, call: ToolCall) -> JsonObject:
        """Run the activity in this process, because a read must not wait for Temporal."""
        tool = self._served[call.name]
        key = uuid.uuid4().hex
        run = ActivityEnvironment().run  # the arguments are checked with the converter that will decode them
        params = Call[Any](request=run(_parse_whole_request, tool, call), key=key, undo_key=key)
        try:
            async with asyncio.timeout(tool.timeout.total_seconds()):
                is_async = inspect.iscoroutinefunction(tool.forward)
                pending = (
                    run(tool.forward, params) if is_async else asyncio.to_thread(run, tool.forward, params)
                )
                result: Result = await pending
        except Exception as error:  # noqa: BLE001  (every tool error is returned to the client)
            message = _hide_secrets(tool, describe_error(error), call.arguments)
            raise CallRejected(f"{call.name} failed: {message}") from None
        return build_result(_hide_secrets(tool, result.model_dump(mode="json"), call.arguments))

    def plan_irreversible(self, call: ToolCall) -> None:
        """Return None: a tool's own refusal is final."""
        del call

    def plan_write(self, call: ToolCall) -> ChangeInput:
        """See `ToolSource`."""
        _parse_whole_request(self._served[call.name], call)
        return ChangeInput(tool=call.name, request=call.arguments)

    def format_result(self, name: str, result: JsonObject) -> JsonObject | None:
        """See `ToolSource`."""
        tool = self._catalogue.get(name)
        return build_result(_hide_secrets(tool, result, {})) if tool else None

    def describe_call(self, tool: str, request: JsonObject) -> str:
        """See `ToolSource`."""
        known = self._catalogue.get(tool)
        return format_call(tool, _hide_secrets(known, request, request)) if known else tool

    def redact(self, message: str) -> str:
        """See `ToolSource`."""
        return str(redact_secrets(message))

    async def preview_undo(self, effects: Sequence[EffectView]) -> None:
        """Return None: the tools' lookups find conflicts, but a before-image has no textual form."""
        del effects


def _parse_whole_request(tool: Tool[Any, Any], call: ToolCall) -> Request:
    """Return the tool's request, or raise `CallRejected` if it is invalid or the tool would ignore a field."""
    request = parse_request(tool, call)
    if ignored := explain_ignored_fields(tool.request_type, call.arguments):
        raise CallRejected(f"Invalid arguments for {call.name}; nothing was changed: {ignored}")
    return request


def _build_definition(tool: Tool[Any, Any]) -> JsonObject:
    (definition,) = mcp_tools([entry_of(tool)])
    if tool.is_reversible:
        definition["description"] = f"{tool.description} rescind_undo can undo it."
    if find_sensitive_names(tool.result_type):
        del definition["outputSchema"]  # a masked value would not match it
    return definition


def _hide_secrets(tool: Tool[Any, Any], data: object, arguments: JsonObject) -> Any:
    names = find_sensitive_names(tool.request_type, tool.result_type)
    return redact_secrets(mask_fields(cast("JsonObject", data), names, set(find_secrets(arguments, names))))
