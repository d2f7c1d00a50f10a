"""What the proxy needs to know about the tools that it serves, whether from an upstream or a Python catalogue."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from pydantic import ValidationError

from rescind import Request, Tool
from rescind._core.ledger._views import EffectView
from rescind.mcp._responses import CallRejected, JsonObject, ToolCall, shorten
from rescind.mcp._workflows import ChangeInput
from rescind.mcp.declarations import UndoPreview
from rescind.parsing._error_messages import explain_validation_error
from rescind.parsing._validate_input import validate_new_input
from rescind.plans._activity_calls import check_call_arguments

_MAX_PROBLEMS = 10
_MAX_PROBLEM_CHARS = 500


@dataclass(frozen=True)
class SourceIdentity:
    """Tells sources apart.

    Attributes:
        upstream_id: Proxies with the same ID share a history and a task queue.
        lock: Proxies with the same lock name write one at a time.
        variables: The environment variables without which the tools could reach other data.
        needs_cwd: Whether the working directory can select the data.
    """

    upstream_id: str
    lock: str
    variables: frozenset[str] = frozenset()
    needs_cwd: bool = True


class ToolSource(Protocol):
    """A set of tools."""

    identity: SourceIdentity
    tools: Sequence[Tool[Any, Any]]
    """The worker's tools."""
    concurrent_tools: frozenset[str]
    """The names of those whose calls may overlap each other, because nothing compares their effect."""
    stops_with_proxy: bool
    """Whether killing the proxy also ends the calls that it has sent."""

    async def list_tools(self, params: JsonObject) -> JsonObject:
        """Return the result of `tools/list`, without the proxy's own tools."""
        ...

    async def is_read(self, name: str) -> bool:
        """Return whether calls of a tool need no record."""
        ...

    async def read(self, call: ToolCall) -> JsonObject:
        """Return the result of a read."""
        ...

    def plan_irreversible(self, call: ToolCall) -> ChangeInput | None:
        """Return the step for a write that could not be undone, or None if such writes are refused."""
        ...

    def plan_write(self, call: ToolCall) -> ChangeInput:
        """Return the step for a write, or raise `CallRejected` if the arguments are invalid."""
        ...

    def format_result(self, name: str, result: JsonObject) -> JsonObject | Exception | None:
        """Return the response for a stored result of the tool with this MCP or ledger name, or None if it was lost."""
        ...

    def describe_call(self, tool: str, request: JsonObject) -> str:
        """Return a line for the history about a step in the ledger."""
        ...

    def redact(self, message: str) -> str:
        """Remove the worker's secrets from an error message."""
        ...

    async def preview_undo(self, effects: Sequence[EffectView]) -> Sequence[UndoPreview] | None:
        """Return a diff and a conflict check for each effect, newest first, or None if the tools provide none."""
        ...


def parse_request(tool: Tool[Any, Any], call: ToolCall) -> Request:
    """Return the tool's request, or raise `CallRejected`."""
    try:
        request: Request = validate_new_input(
            tool.request_type, check_call_arguments(tool.request_type, call.arguments)
        )
    except ValidationError as error:
        problems = (
            explain_validation_error(tool.request_type, detail).about(".".join(map(str, detail["loc"])))
            for detail in error.errors()[:_MAX_PROBLEMS]
        )
        listed = "; ".join(shorten(problem, _MAX_PROBLEM_CHARS) for problem in problems)
        raise CallRejected(f"Invalid arguments for {call.name}; nothing was changed: {listed}") from None
    return request
