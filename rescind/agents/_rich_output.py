"""Separates the parts of a wrapped tool's output that must not be redacted or truncated as text."""

import re
from typing import Any

from pydantic import JsonValue

from rescind.agents._snapshots import is_tool_return_data

_FILE_DATA_FIELDS = frozenset({"base64", "data", "file_data", "image_url", "url"})
_FILE_DATA = re.compile(r"(?:data:[^,]*,)?[\w+/=-]{256,}", re.ASCII)
"""Shorter data could be a token, and is treated as text."""


class RichOutput(str):
    """A tool's output as text, with what an integration gives its framework instead."""

    content: Any
    private: JsonValue

    @classmethod
    def create(cls, text: str, content: Any, private: JsonValue) -> RichOutput:
        """Attach the framework's own form, if there is one, and the data that is meant only for the application."""
        output = cls(text)
        output.content = text if content is None else content
        output.private = private
        return output


def unpack_output(output: str) -> tuple[Any, JsonValue]:
    """Return the content and the private data of any call's output."""
    return (output.content, output.private) if isinstance(output, RichOutput) else (output, None)


def split_private(data: Any, *, has_artifact: bool) -> tuple[JsonValue, JsonValue]:
    """Return what the model may see, and pydantic-ai's metadata or LangChain's artifact."""
    if is_tool_return_data(data):
        return {name: item for name, item in data.items() if name != "metadata"}, data.get("metadata")
    match data:
        case {"type": "tool", "tool_call_id": _, "content": content, "artifact": artifact}:
            return content, artifact
        case [content, artifact] if has_artifact:
            return content, artifact
        case _:
            return data, None


def detach_files(data: JsonValue, detached: dict[str, str], field: str = "") -> JsonValue:
    """Replace the Base64 data of content blocks with placeholders, which are added to `detached`."""
    if isinstance(data, dict):
        return {name: detach_files(item, detached, name) for name, item in data.items()}
    if isinstance(data, list):
        return [detach_files(item, detached) for item in data]
    if isinstance(data, str) and field in _FILE_DATA_FIELDS and _FILE_DATA.fullmatch(data):
        detached[placeholder := f"<file {len(detached) + 1}>"] = data
        return placeholder
    return data


def attach_files(data: JsonValue, detached: dict[str, str]) -> JsonValue:
    """Reverse `detach_files`."""
    if isinstance(data, dict):
        return {name: attach_files(item, detached) for name, item in data.items()}
    if isinstance(data, list):
        return [attach_files(item, detached) for item in data]
    return detached.get(data, data) if isinstance(data, str) else data
