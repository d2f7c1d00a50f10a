"""The catalogue in the forms in which models and their hosts take tools: OpenAI, Anthropic, MCP."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, cast

from pydantic import JsonValue

from rescind.plans._catalogue_entry import CatalogueEntry, ToolClass

_LONGEST_NAME = 64
"""Characters of a function's name at OpenAI; Anthropic takes no fewer."""


def openai_tools(entries: Iterable[CatalogueEntry]) -> list[dict[str, Any]]:
    """Function tools as Chat Completions and what is compatible with it take them.

    `strict` is true where the arguments have a form in strict mode; a tool with a free map has none.

    Raises:
        ValueError: A tool's name is longer than OpenAI takes.
    """
    return [{"type": "function", "function": _function(entry)} for entry in entries]


def anthropic_tools(entries: Iterable[CatalogueEntry]) -> list[dict[str, Any]]:
    """Tools as Anthropic's Messages API takes them.

    Raises:
        ValueError: A tool's name is longer than Anthropic takes.
    """
    return [
        {
            "name": function_name(entry.name),
            "description": _in_words(entry),
            "input_schema": _without_titles(entry.request),
        }
        for entry in entries
    ]


def mcp_tools(entries: Iterable[CatalogueEntry]) -> list[dict[str, Any]]:
    """Tool definitions as an MCP server lists them (revision 2025-11-25), with annotations that promise nothing extra.

    A tool that writes is called destructive, since no tool declares that it only adds; and never idempotent, since
    each call of it is a step of its own with a key of its own. Its class, risk and grade are below `_meta`.
    """
    return [_mcp(entry) for entry in entries]


def function_name(tool: str) -> str:
    """A tool's name as OpenAI and Anthropic take it, which is without dots.

    Raises:
        ValueError: It is longer than they take.
    """
    if len(tool) > _LONGEST_NAME:
        raise ValueError(
            f"the name {tool!r} has {len(tool)} characters, and a function's name has {_LONGEST_NAME} at most"
        )
    return tool.replace(".", "-")


def called_tool(entries: Iterable[CatalogueEntry], function: str) -> CatalogueEntry | None:
    """The tool that a model means by a function's name; None where it means none."""
    return next((entry for entry in entries if entry.name.replace(".", "-") == function), None)


def called_arguments(entry: CatalogueEntry, arguments: dict[str, JsonValue]) -> dict[str, JsonValue]:
    """The arguments of a function call as a plan has them; they are not checked."""
    return plain_arguments(arguments, entry.request)


def _function(entry: CatalogueEntry) -> dict[str, Any]:
    try:
        parameters, strict = strict_schema(entry.request), True
    except NotStrict:
        parameters, strict = _without_titles(entry.request), False
    return {
        "name": function_name(entry.name),
        "description": _in_words(entry),
        "parameters": parameters,
        "strict": strict,
    }


def _mcp(entry: CatalogueEntry) -> dict[str, Any]:
    reads = entry.tool_class is ToolClass.READ
    facts = entry.model_dump(mode="json", by_alias=True, include={"tool_class", "risk", "grade", "approvals"})
    return {
        "name": entry.name,
        "title": entry.name.rpartition(".")[2].replace("_", " ").capitalize(),
        "description": _in_words(entry),
        "inputSchema": _without_titles(entry.request),
        "outputSchema": _without_titles(entry.result),
        "annotations": {
            "readOnlyHint": reads,
            "destructiveHint": not reads,
            "idempotentHint": reads,
            "openWorldHint": True,
        },
        "_meta": {f"rescind/{name}": value for name, value in facts.items() if value is not None},
    }


def _in_words(entry: CatalogueEntry) -> str:
    if entry.tool_class is ToolClass.READ:
        return f"{entry.description} It only reads."
    if not entry.is_reversible:
        people = "two people have" if entry.approvals > 1 else "a person has"
        return f"{entry.description} It has no undo, so {people} to approve it."
    grade = "" if entry.grade is None or entry.grade == "unverified" else f", grade {entry.grade.value}"
    return f"{entry.description} It is undone if the plan fails{grade}."


def _without_titles(schema: dict[str, Any]) -> dict[str, Any]:
    """The schema without Pydantic's titles, which say the names again; a field of the name `title` stays."""

    def of(value: JsonValue, *, names: bool) -> JsonValue:
        if isinstance(value, dict):
            return {
                key: of(each, names=key in ("properties", "$defs"))
                for key, each in value.items()
                if names or key != "title"
            }
        return [of(each, names=False) for each in value] if isinstance(value, list) else value

    return cast("dict[str, Any]", of(schema, names=False))


_SHAPE = frozenset({"type", "description", "enum", "const", "properties", "items", "anyOf", "$ref", "$defs"})


_LIMITS = frozenset(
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
"""What the guide "Structured Outputs" of OpenAI's documentation lists as supported."""


_FORMATS = frozenset({"date-time", "time", "date", "duration", "email", "hostname", "ipv4", "ipv6", "uuid"})
"""The formats that the same guide lists; any other one makes OpenAI refuse the whole request."""


_SAID = {
    "format": "in the format {}",
    "minLength": "at least {} characters",
    "maxLength": "at most {} characters",
    "default": "null means {}",
}
"""What is said in the description instead, since the grammar can't hold it."""


_LOOKS_AROUND = re.compile(r"\(\?[=!<]|\\[1-9bB]")
"""Look-arounds, back-references and word boundaries: no grammar of a model's output can hold them."""


class NotStrict(Exception):
    """A schema has no strict form."""


def strict_schema(schema: dict[str, Any]) -> dict[str, Any]:
    """The strict form of an object's schema: every field is required, and null stands for one that is left out.

    Raises:
        NotStrict: It has a free map or a field of any kind, for which strict mode has no form.
    """
    return _strict(schema)


def _strict(schema: dict[str, Any]) -> dict[str, Any]:
    kept = {word: value for word, value in schema.items() if word in _SHAPE | _LIMITS}
    if "$defs" in kept:
        kept["$defs"] = {name: _strict(each) for name, each in kept["$defs"].items()}
    if "anyOf" in kept:
        kept["anyOf"] = [_strict(each) for each in kept["anyOf"]]
    if "items" in kept:
        kept["items"] = _strict(kept["items"])
    if schema.get("type") == "object":
        kept |= _object(schema)
    elif not kept.keys() & {"type", "anyOf", "$ref", "enum", "const"} or "prefixItems" in schema:
        raise NotStrict
    if _LOOKS_AROUND.search(kept.get("pattern", "")):
        del kept["pattern"]
    if kept.get("format") not in _FORMATS:
        kept.pop("format", None)
    kept = _with_words(kept, schema)
    if "$ref" in kept and len(kept) > 1:  # a reference may have nothing beside it
        kept["anyOf"] = [{"$ref": kept.pop("$ref")}]
    return kept


def _object(schema: dict[str, Any]) -> dict[str, Any]:
    if "patternProperties" in schema or schema.get("additionalProperties", not schema.get("properties")):
        raise NotStrict
    required = schema.get("required", [])
    properties = {
        name: _strict(each) if name in required else _nullable(_strict(each))
        for name, each in schema.get("properties", {}).items()
    }
    return {"properties": properties, "required": list(properties), "additionalProperties": False}


def _nullable(schema: dict[str, Any]) -> dict[str, Any]:
    null = {"type": "null"}
    if null in schema.get("anyOf", []):
        return schema
    words = {"description": schema.pop("description")} if "description" in schema else {}
    return {"anyOf": [*schema.pop("anyOf", [schema]), null]} | words


def _with_words(kept: dict[str, Any], schema: dict[str, Any]) -> dict[str, Any]:
    said = [
        words.format(schema[word])
        for word, words in _SAID.items()
        if schema.get(word) is not None and word not in kept
    ]
    if said:
        kept["description"] = " ".join(filter(None, [kept.get("description"), f"({', '.join(said)})"]))
    return kept


def plain_arguments(arguments: dict[str, JsonValue], schema: dict[str, Any]) -> dict[str, JsonValue]:
    """What a model wrote in the strict form as the tool takes it: a null where null is no value is left out."""
    properties: dict[str, Any] = schema.get("properties", {})
    return {
        name: value
        for name, value in arguments.items()
        if value is not None or name not in properties or _takes_null(properties[name])
    }


def _takes_null(schema: dict[str, Any]) -> bool:
    return schema.get("type") == "null" or any(_takes_null(each) for each in schema.get("anyOf", []))
