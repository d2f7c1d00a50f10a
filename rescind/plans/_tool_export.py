"""Exports tool definitions in the OpenAI, Anthropic and MCP formats."""

import re
from collections.abc import Iterable
from typing import Any, cast

from pydantic import JsonValue

from rescind.plans._call_arguments import convert_arguments, is_null_a_value, is_nullable
from rescind.plans._catalogue_entry import CatalogueEntry, ToolClass

_MAX_FUNCTION_NAME_CHARS = 64
"""OpenAI's limit. Anthropic's is at least as high."""


def openai_tools(entries: Iterable[CatalogueEntry]) -> list[dict[str, Any]]:
    """Return function tools for Chat Completions and compatible APIs.

    `strict` is true if strict mode can express the arguments. It cannot express maps with arbitrary keys.

    Raises:
        ValueError: A tool name is longer than 64 characters.
    """
    return [{"type": "function", "function": _to_openai_function(entry)} for entry in entries]


def anthropic_tools(entries: Iterable[CatalogueEntry]) -> list[dict[str, Any]]:
    """Return tool definitions for Anthropic's Messages API.

    Raises:
        ValueError: A tool name is longer than 64 characters.
    """
    return [
        {
            "name": function_name(entry.name),
            "description": _format_tool_description(entry),
            "input_schema": _to_plain_schema(entry.request),
        }
        for entry in entries
    ]


def mcp_tools(entries: Iterable[CatalogueEntry]) -> list[dict[str, Any]]:
    """Return MCP tool definitions (revision 2025-11-25) with conservative annotations.

    Every tool that writes is marked destructive, because tools cannot declare that they only add. None is marked
    idempotent, because each call is a new step with its own key. Class, risk and grade are under `_meta`.
    """
    return [_to_mcp_tool(entry) for entry in entries]


def function_name(tool: str) -> str:
    """Convert a tool name to a function name for OpenAI and Anthropic, which do not allow dots.

    Raises:
        ValueError: The name is longer than 64 characters.
    """
    if len(tool) > _MAX_FUNCTION_NAME_CHARS:
        raise ValueError(
            f"Tool name {tool!r} has {len(tool)} characters; the limit for function names is {_MAX_FUNCTION_NAME_CHARS}"
        )
    return tool.replace(".", "-")


def called_tool(entries: Iterable[CatalogueEntry], function: str) -> CatalogueEntry | None:
    """Return the tool with this function name, or None."""
    return next((entry for entry in entries if entry.name.replace(".", "-") == function), None)


def called_arguments(entry: CatalogueEntry, arguments: dict[str, JsonValue]) -> dict[str, JsonValue]:
    """Convert a function call's arguments to plan arguments, without validating them. Null selects a default."""
    converted = convert_arguments(arguments, [entry.request], entry.request.get("$defs", {}))
    return cast("dict[str, JsonValue]", converted)


def _to_openai_function(entry: CatalogueEntry) -> dict[str, Any]:
    try:
        parameters = to_strict_schema(entry.request)
        strict = True
    except UnsupportedSchemaError:
        parameters = _to_plain_schema(entry.request)
        strict = False
    return {
        "name": function_name(entry.name),
        "description": _format_tool_description(entry),
        "parameters": parameters,
        "strict": strict,
    }


def _to_mcp_tool(entry: CatalogueEntry) -> dict[str, Any]:
    read_only = entry.tool_class is ToolClass.READ
    fields = {"tool_class", "risk", "grade", "approvals"}
    metadata = entry.model_dump(mode="json", by_alias=True, include=fields)
    return {
        "name": entry.name,
        "title": entry.name.rpartition(".")[2].replace("_", " ").capitalize(),
        "description": _format_tool_description(entry),
        "inputSchema": _strip_titles(entry.request),
        "outputSchema": _strip_titles(entry.result),
        "annotations": {
            "readOnlyHint": read_only,
            "destructiveHint": not read_only,
            "idempotentHint": read_only,
            "openWorldHint": True,
        },
        "_meta": {f"rescind/{name}": value for name, value in metadata.items() if value is not None},
    }


def _format_tool_description(entry: CatalogueEntry) -> str:
    if entry.tool_class is ToolClass.READ:
        return f"{entry.description} It is read-only."
    if not entry.is_reversible:
        approvals = "two approvals" if entry.approvals > 1 else "approval"
        description = entry.description.removesuffix(" It cannot be undone.")  # `undoable` adds that
        return f"{description} It cannot be undone and requires {approvals}."
    grade = "" if entry.grade is None or entry.grade == "unverified" else f", grade {entry.grade.value}"
    return f"{entry.description} It is undone if the plan fails{grade}."


def _strip_titles(schema: dict[str, Any]) -> dict[str, Any]:
    """Remove Pydantic's redundant `title` keywords, but keep fields named `title`."""

    def strip(value: JsonValue, *, keys_are_names: bool) -> JsonValue:
        if isinstance(value, dict):
            return {
                key: strip(child, keys_are_names=key in ("properties", "$defs"))
                for key, child in value.items()
                if keys_are_names or key != "title"
            }
        return [strip(child, keys_are_names=False) for child in value] if isinstance(value, list) else value

    return cast("dict[str, Any]", strip(schema, keys_are_names=False))


_STRUCTURE_KEYWORDS = frozenset(
    {"type", "description", "enum", "const", "properties", "items", "anyOf", "$ref", "$defs"}
)


_CONSTRAINT_KEYWORDS = frozenset(
    {
        "pattern",
        "format",
        "multipleOf",
        "minimum",
        "maximum",
        "exclusiveMinimum",
        "exclusiveMaximum",
        "minItems",
        "maxItems",
    }
)
"""Keywords that OpenAI's "Structured Outputs" guide lists as supported."""


_SUPPORTED_FORMATS = frozenset(
    {"date-time", "time", "date", "duration", "email", "hostname", "ipv4", "ipv6", "uuid"}
)
"""Formats listed in the same guide. OpenAI rejects a request that uses any other."""


_KEYWORD_HINTS = {
    "format": "in the format {}",
    "minLength": "at least {} characters",
    "maxLength": "at most {} characters",
    "default": "null means {}",
}
"""Keywords that strict mode cannot enforce. They are moved into the description."""


_UNSUPPORTED_REGEX_SYNTAX = re.compile(r"\(\?[=!<]|\\[1-9bB]")
"""Lookarounds, backreferences and word boundaries, which constrained decoding cannot express."""


class UnsupportedSchemaError(Exception):
    """Strict mode cannot express the schema: it has a map with arbitrary keys or an untyped field."""


def to_strict_schema(schema: dict[str, Any]) -> dict[str, Any]:
    """Convert a schema to strict mode, in which every field is required and null means omitted."""
    supported = _STRUCTURE_KEYWORDS | _CONSTRAINT_KEYWORDS
    strict = {keyword: value for keyword, value in schema.items() if keyword in supported}
    if "$defs" in strict:
        strict["$defs"] = {name: to_strict_schema(child) for name, child in strict["$defs"].items()}
    if "anyOf" in strict:
        strict["anyOf"] = [to_strict_schema(child) for child in strict["anyOf"]]
    if "items" in strict:
        strict["items"] = to_strict_schema(strict["items"])
    if schema.get("type") == "object":
        strict |= _to_strict_object(schema)
    elif not strict.keys() & {"type", "anyOf", "$ref", "enum", "const"} or "prefixItems" in schema:
        raise UnsupportedSchemaError
    if _UNSUPPORTED_REGEX_SYNTAX.search(strict.get("pattern", "")):
        del strict["pattern"]
    if strict.get("format") not in _SUPPORTED_FORMATS:
        strict.pop("format", None)
    strict = _add_constraint_hints(strict, schema)
    if "$ref" in strict and len(strict) > 1:  # `$ref` cannot have sibling keywords
        strict["anyOf"] = [{"$ref": strict.pop("$ref")}]
    return strict


def _to_strict_object(schema: dict[str, Any]) -> dict[str, Any]:
    if "patternProperties" in schema or schema.get("additionalProperties", not schema.get("properties")):
        raise UnsupportedSchemaError
    required = schema.get("required", [])
    properties = {
        name: to_strict_schema(child) if name in required else _make_nullable(to_strict_schema(child))
        for name, child in schema.get("properties", {}).items()
    }
    return {"properties": properties, "required": list(properties), "additionalProperties": False}


def _make_nullable(schema: dict[str, Any]) -> dict[str, Any]:
    null = {"type": "null"}
    if null in schema.get("anyOf", []):
        return schema
    description = {"description": schema.pop("description")} if "description" in schema else {}
    return {"anyOf": [*schema.pop("anyOf", [schema]), null]} | description


def _add_constraint_hints(strict: dict[str, Any], schema: dict[str, Any]) -> dict[str, Any]:
    dropped = (key for key in _KEYWORD_HINTS if schema.get(key) is not None and key not in strict)
    hints = [_KEYWORD_HINTS[key].format(schema[key]) for key in dropped]
    if hints:
        strict["description"] = " ".join(filter(None, [strict.get("description"), f"({', '.join(hints)})"]))
    return strict


def _to_plain_schema(schema: dict[str, Any]) -> dict[str, Any]:
    """Return a request's schema without titles, stating for each nullable field what null stands for."""
    plain = _strip_titles(schema)
    definitions = plain.get("$defs", {})
    for model in (plain, *definitions.values()):
        for name, field in model.get("properties", {}).items():
            if is_nullable(field, definitions) and not is_null_a_value(model, name, definitions):
                hint = _KEYWORD_HINTS["default"].format(field.get("default", "the default"))
                field["description"] = f"{field.get('description', '')} ({hint})".lstrip()
    return plain
