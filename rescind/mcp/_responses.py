"""Tool calls as the client sends them, and the results that the proxy itself produces."""

import json
from dataclasses import dataclass
from typing import Any, TypeAlias

from mcp.shared.dispatcher import ProgressFnT

JsonObject: TypeAlias = dict[str, Any]

CHANGE_META_KEY = "rescind/change"

_MAX_ARGUMENT_CHARS = 200
_MAX_CALL_CHARS = 500


class CallRejected(Exception):
    """A tool call had no effect. The message is returned to the client as an error result."""


@dataclass(frozen=True)
class ToolCall:
    """A `tools/call` request.

    Attributes:
        params: The request's parameters, ready to be forwarded.
        deadline: The event loop time until which the call may wait to begin.
        on_progress: Sends progress to the client, if it asked for that.
    """

    params: JsonObject
    deadline: float
    on_progress: ProgressFnT | None = None

    @property
    def name(self) -> str:
        """The tool's name."""
        return str(self.params["name"])

    @property
    def arguments(self) -> JsonObject:
        """The tool's arguments."""
        return self.params.get("arguments") or {}


def build_text_block(text: str) -> JsonObject:
    """Return a text content block. Lone surrogates are escaped, because they cannot be sent."""
    return {"type": "text", "text": text.encode(errors="backslashreplace").decode()}


def build_error(message: str, *, change: str | None = None) -> JsonObject:
    """Return an error result. Unlike a success, it need not match the tool's output schema."""
    meta = {"_meta": {CHANGE_META_KEY: change}} if change else {}
    return {"content": [build_text_block(message)], "isError": True, **meta}


def build_result(data: JsonObject, *, is_error: bool = False) -> JsonObject:
    """Return the data both as text and as structured content, because some clients show only one of them."""
    text = build_text_block(json.dumps(data, ensure_ascii=False))
    return {"content": [text], "structuredContent": data, "isError": is_error}


def add_note(result: JsonObject, note: str, change: str) -> JsonObject:
    """Return a result with a further text block and the change ID."""
    content = [*result.get("content", ()), build_text_block(note)]
    return result | {"content": content, "_meta": {**(result.get("_meta") or {}), CHANGE_META_KEY: change}}


def format_call(tool: str, arguments: JsonObject) -> str:
    """Return one line that tells a call from similar ones. Short values, such as paths, come first."""
    values = {name: json.dumps(value, ensure_ascii=False) for name, value in arguments.items()}
    ordered = sorted(values.items(), key=lambda item: len(item[1]))
    fields = (f"{name}={shorten(value, _MAX_ARGUMENT_CHARS)}" for name, value in ordered)
    return shorten(" ".join([tool, *fields]), _MAX_CALL_CHARS)


def shorten(text: str, limit: int) -> str:
    """Cut text to about `limit` characters, and say how much is missing."""
    return text if len(text) <= limit else f"{text[:limit]}… ({len(text) - limit} more characters)"
