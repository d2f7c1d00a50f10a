"""Rewrites JSON Schemas for models. Validation uses the original schemas, so it keeps every limit.

A provider compiles a schema to a grammar, and rejects or ignores one that it cannot compile. llama.cpp fails on many
patterns and on long lengths, and reads the empty schema as "an object". Gemini rejects large array limits.
"""

from typing import Any

from pydantic_core import to_json

from rescind.parsing._schema_walker import Schema

_PORTABLE_KEYWORDS = frozenset(
    {"type", "description", "enum", "const", "$ref", "default", "minimum", "maximum"}
)
_TYPE_KEYWORDS = frozenset({"type", "enum", "const", "$ref", "anyOf", "allOf", "properties"})

_LONG_TEXT_CHARS = 200

_HINTS = {
    "format": "in the format {}",
    "pattern": "matching {}",
    "minLength": "at least {} characters",
    "maxLength": "at most {} characters",
    "minItems": "at least {} items",
    "maxItems": "at most {} items",
    "uniqueItems": "no duplicates",
    "minimum": "at least {}",
    "maximum": "at most {}",
    "exclusiveMinimum": "above {}",
    "exclusiveMaximum": "below {}",
    "multipleOf": "a multiple of {}",
}


def to_portable_schema(schema: Schema | bool) -> dict[str, Any]:  # noqa: FBT001  (`true` is a schema)
    """Return a schema that has only the structure and the numeric ranges, and describes other limits in words."""
    schema = {} if isinstance(schema, bool) else schema
    portable = _copy_structure(schema)
    if required := _list_required(schema):
        portable["required"] = required
    if values := [*schema.get("patternProperties", {}).values()]:
        portable["additionalProperties"] = True if values[1:] else to_portable_schema(values[0])
    if "prefixItems" in portable:  # OpenAI and Gemini require `items` of every array
        portable.setdefault("items", {"anyOf": [*map(to_portable_schema, schema["prefixItems"])]})
    if _TYPE_KEYWORDS.isdisjoint(portable):
        portable["anyOf"] = list_json_types()
    if hints := _list_hints({keyword: schema[keyword] for keyword in schema.keys() - portable.keys()}):
        portable["description"] = f"{schema.get('description', '')} ({', '.join(hints)})".lstrip()
    return portable


def _copy_structure(schema: Schema) -> dict[str, Any]:
    portable: dict[str, Any] = {}
    for keyword, value in schema.items():
        if keyword in ("properties", "$defs"):
            portable[keyword] = {name: to_portable_schema(child) for name, child in value.items()}
        elif keyword in ("anyOf", "oneOf", "allOf", "prefixItems"):
            portable["anyOf" if keyword == "oneOf" else keyword] = [*map(to_portable_schema, value)]
        elif keyword in ("items", "additionalProperties"):
            portable[keyword] = value if isinstance(value, bool) else to_portable_schema(value)
        elif keyword in _PORTABLE_KEYWORDS and not (keyword == "default" and "const" in schema):
            portable[keyword] = value
    return portable


def _list_required(schema: Schema) -> list[str]:
    """Include each constant, because a union rejects a member that omits its tag, even if the tag has a default."""
    constants = (
        name
        for name, field in schema.get("properties", {}).items()
        if not isinstance(field, bool) and "const" in field
    )
    return list(dict.fromkeys([*schema.get("required", ()), *constants]))


def list_json_types() -> list[dict[str, Any]]:
    """Return the union that stands for any value. LangChain's Gemini client keeps only the last type, the string."""
    return [{"type": "array", "items": {"anyOf": _list_item_types()}}, *_list_item_types()]


def _list_item_types() -> list[dict[str, Any]]:
    """List the JSON types but the array, because not every provider accepts a recursive schema."""
    scalars = ({"type": name} for name in ("null", "boolean", "number", "string"))
    return [{"type": "object", "additionalProperties": True}, *scalars]


def _list_hints(schema: Schema) -> list[str]:
    hints = [
        hint.format(schema[keyword])
        for keyword, hint in _HINTS.items()
        if schema.get(keyword, False) is not False and (keyword, schema[keyword]) != ("minLength", 1)
    ]
    if keys := schema.get("propertyNames"):
        hints.append(f"with the keys {_format_type(keys)}")
    hints += [f"with keys matching {pattern}" for pattern in schema.get("patternProperties", ())]
    return hints + [f"such as {_format_value(example)}" for example in [*schema.get("examples", ())][:1]]


def summarize_request(schema: Schema) -> Any:
    """Describe a request for a prompt, with one line for each field, such as `integer (at most 9), default 1`."""
    if "properties" not in schema and "$defs" not in schema:
        return _summarize_field(schema)
    summary = {
        "description": " ".join(schema.get("description", "").split()),
        "type": "properties" not in schema and _format_type(schema),
        "properties": {
            name: _summarize_field(field, is_required=name in _list_required(schema))
            for name, field in schema.get("properties", {}).items()
        },
        "types": {name: summarize_request(child) for name, child in schema.get("$defs", {}).items()},
    }
    return {key: value for key, value in summary.items() if value}


def summarize_result(schema: Schema) -> str:
    """Describe a result in one line, with the names, types and units that a reference needs."""
    notes = (
        f"{name}: {each['description']}"
        for name, each in schema.get("properties", {}).items()
        if "description" in each
    )
    types = (f"{name} = {_format_fields(child)}" for name, child in schema.get("$defs", {}).items())
    return "; ".join([_format_fields(schema), *types, *notes])


def _format_fields(schema: Schema) -> str:
    fields = [f"{name}: {_format_type(field)}" for name, field in schema.get("properties", {}).items()]
    return f"{{{', '.join(fields)}}}" if fields else _format_type(schema)


def _summarize_field(field: Schema | bool, *, is_required: bool = True) -> str:  # noqa: FBT001  (as above)
    field = {} if isinstance(field, bool) else field
    text = _format_type(field)
    if not is_required:
        text += (
            ", optional" if field.get("default") is None else f", default {_format_value(field['default'])}"
        )
    return f"{text}. {field['description']}" if field.get("description") else text


def _format_type(schema: Schema) -> str:
    if "$ref" in schema:
        text = str(schema["$ref"]).rpartition("/")[2]
    elif "enum" in schema or "const" in schema:
        text = " | ".join(map(_format_value, schema.get("enum", [schema.get("const")])))
    elif members := schema.get("anyOf") or schema.get("oneOf"):
        text = " | ".join(_summarize_field(member) for member in members)
    elif "properties" in schema:
        fields = summarize_request(schema).get("properties", {})
        text = "{" + "; ".join(f"{name}: {field}" for name, field in fields.items()) + "}"
    elif "prefixItems" in schema:
        text = f"[{', '.join(map(_format_type, schema['prefixItems']))}]"
    elif "items" in schema:
        text = f"array<{_summarize_field(schema['items'])}>"
    elif schema.get("type") == "object":
        values = [*schema.get("patternProperties", {}).values(), schema.get("additionalProperties", True)]
        text = f"map<{_summarize_field(values[0])}>"
    else:
        text = str(schema.get("type", "any"))
    # An example says more than a pattern, and the validator explains a rare limit to a model that exceeds it.
    is_omitted = {
        "pattern": "examples" in schema,
        "maxLength": schema.get("maxLength", 0) >= _LONG_TEXT_CHARS,
    }
    hints = _list_hints({keyword: value for keyword, value in schema.items() if not is_omitted.get(keyword)})
    return f"{text} ({', '.join(hints)})" if hints else text


def _format_value(value: object) -> str:
    return f"'{value}'" if isinstance(value, str) else to_json(value).decode()
