"""Fills a tool's `acts_on` templates from a request.

The ledger stores the filled names, and compares them for locks and conflicts. If a value were formatted differently, a
new step would no longer match an earlier step on the same resource.
"""

import re

from pydantic import JsonValue
from pydantic_core import to_json, to_jsonable_python

from rescind._core.contract._sensitive import find_sensitive_names
from rescind._core.contract._serialization import request_digest
from rescind._core.contract._tool import AnyTool

_FIELD_PLACEHOLDER = re.compile(r"\{(\w+)\}")


def fill_resource_templates(tool: AnyTool, request: JsonValue) -> list[tuple[str, list[str]]]:
    """Return each template with its filled, unescaped segments, skipping those with a field that is None."""
    if tool.resolve_resources:  # its `acts_on` only serves plan validation
        return []
    filled: list[tuple[str, list[str]]] = []
    for template in tool.acts_on:
        values = {
            field: _format_field(tool, request, field) for field in _FIELD_PLACEHOLDER.findall(template)
        }
        if None not in values.values():
            segments = [part.format_map(values) for part in template.removeprefix("/").split("/")]
            filled.append((template, segments))
    return filled


def _format_field(tool: AnyTool, request: JsonValue, name: str) -> str | None:
    field = tool.request_type.model_fields[name]
    given = request if isinstance(request, dict) else {}
    key = field.serialization_alias if field.serialization_alias and name not in given else name
    value = given[key] if key in given else to_jsonable_python(field.default, fallback=lambda _: None)
    if value is not None and name in find_sensitive_names(tool.request_type):
        return request_digest("", value)[:16]  # names appear in messages
    if isinstance(value, dict | list):
        return to_json(value).decode()
    return None if value is None else str(value)
