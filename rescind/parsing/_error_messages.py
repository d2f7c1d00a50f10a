"""Formats Pydantic validation errors for users, with examples instead of regular expressions."""

import json
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from typing import Any, NamedTuple

from pydantic import BaseModel
from pydantic.errors import PydanticUserError
from pydantic.json_schema import GenerateJsonSchema
from pydantic_core import ErrorDetails, core_schema

from rescind._core.adapters._signature import build_declared_model
from rescind._core.contract._errors import truncate_text
from rescind.parsing._schema_walker import Schema, walk_schemas
from rescind.parsing._source_map import ValuePath
from rescind.parsing._suggestions import nearest as _nearest

_MAX_VALUE_CHARS = 60

TYPED_KEY = "rescind_typed"
"""In an error's context, the rejected value as it was typed."""

_TYPE_ERROR_MESSAGES = {
    "string_type": "expected a string",
    "int_type": "expected an integer",
    "int_from_float": "expected an integer",
    "float_type": "expected a number",
    "bool_type": "expected true or false",
    "list_type": "expected a list",
    "dict_type": "expected an object",
    "model_type": "expected an object",
    "model_attributes_type": "expected an object",
}

_MISSING_MESSAGE = "is missing"
_EMPTY_MESSAGE = "is empty"


class ErrorExplanation(NamedTuple):
    """A validation error (`wrong`) and its fix (`remedy`), both without a final period."""

    wrong: str
    remedy: str

    def about(self, name: str) -> str:
        """Return the error prefixed with a field name."""
        if self.wrong in (_MISSING_MESSAGE, _EMPTY_MESSAGE):
            return f"{name} {self.wrong}"
        return f"{name}: {self.wrong}" if name else self.wrong


def explain_validation_error(
    model: type[BaseModel], error: ErrorDetails, nearest: Callable[[str, Iterable[str]], str] = _nearest
) -> ErrorExplanation:
    """Explain one Pydantic validation error. `nearest` suggests similar names for an unknown field."""
    path = error["loc"]
    kind = error["type"]
    if kind == "extra_forbidden":
        suggestion = nearest(str(path[-1]), find_field_names(model, path[:-1])).rstrip(".")
        remedy = f"Remove it, or correct its name.{suggestion}" if suggestion else "Remove it"
        return ErrorExplanation("unknown field", remedy)
    if kind == "value_error":
        return ErrorExplanation(error["msg"].removeprefix("Value error, ").rstrip("."), "")
    example = _find_schema_example(model, path)
    such_as = f", such as {example}" if example else ""
    if kind == "missing":
        return ErrorExplanation(_MISSING_MESSAGE, f"Add it{such_as}")
    if error["input"] == "":
        return ErrorExplanation(_EMPTY_MESSAGE, f"Provide a value{such_as}")
    return _explain_invalid_value(error, example)


def _explain_invalid_value(error: ErrorDetails, example: str) -> ErrorExplanation:
    kind = error["type"]
    value = error["input"]
    remedy = f"Example: {example}" if example else ""
    typed: str | None = error.get("ctx", {}).get(TYPED_KEY)
    got = f", got {truncate_text(typed, _MAX_VALUE_CHARS) if typed else format_input_value(value)}"
    if kind == "string_type" and isinstance(value, float) and not typed:  # 1234e56 would show as 1.234e+59
        return ErrorExplanation("expected a string, got a number", "Put it in quotes")
    if kind in _TYPE_ERROR_MESSAGES:
        advice = _suggest_conversion(kind, value, typed)
        return ErrorExplanation(f"{_TYPE_ERROR_MESSAGES[kind]}{got}", advice or remedy)
    if kind == "string_pattern_mismatch" and example:
        return ErrorExplanation(f"invalid format{got}", remedy)
    message = error["msg"]
    return ErrorExplanation(f"{message[:1].lower()}{message[1:]}{got}", remedy)


def format_input_value(given: object) -> str:
    """Format a value for an error message, truncating it if long."""
    if isinstance(given, dict):
        return "an object"
    if isinstance(given, list):
        return "a list"
    return truncate_text(json.dumps(given, ensure_ascii=False, default=str), _MAX_VALUE_CHARS)


def _suggest_conversion(kind: str, value: object, typed: str | None) -> str:
    """Suggest how to write the value as the expected type, if that is obvious."""
    if kind == "string_type" and isinstance(value, bool | int | float):
        return f"Quote it: {json.dumps(typed or json.dumps(value))}"
    if kind == "list_type" and isinstance(value, dict | str):
        return "Use a list: start each item with '- ' in YAML, or enclose the items in [ ] in JSON"
    return ""


def _find_schema_example(model: type[BaseModel], path: ValuePath) -> str:
    examples = (example for schema in find_schemas_at(model, path) for example in schema.get("examples", ()))
    return next((str(example) for example in examples), "")


def find_field_names(model: type[BaseModel], path: ValuePath) -> set[str]:
    """Return the field names of the object at `path`."""
    return {name for schema in find_schemas_at(model, path) for name in schema.get("properties", ())}


class _SchemaWithStrictness(GenerateJsonSchema):
    def int_schema(self, schema: core_schema.IntSchema) -> dict[str, Any]:
        """Show a field's own `strict`. That of its model does not count, because every `Request` has it."""
        return super().int_schema(schema) | {"strict": schema.get("strict", False)}


@lru_cache(maxsize=32)
def _get_schema_or_empty(model: type[BaseModel]) -> dict[str, Any]:
    try:
        return (build_declared_model(model) or model).model_json_schema(
            schema_generator=_SchemaWithStrictness
        )
    except PydanticUserError, TypeError:  # a field type has no JSON Schema, or an override takes no options
        return {}


def find_schemas_at(model: type[BaseModel], path: ValuePath) -> list[Schema]:
    """Return the schemas at `path`, skipping Pydantic's union member labels."""
    # The items of a long list share one entry of the cache, because a workflow may check thousands in one task.
    return list(
        _walk_to_schemas(model, tuple(min(name, 100) if type(name) is int else name for name in path))
    )


@lru_cache(maxsize=256)
def _walk_to_schemas(model: type[BaseModel], path: ValuePath) -> list[Schema]:
    root = _get_schema_or_empty(model)
    definitions = root.get("$defs", {})
    schemas = list(walk_schemas([root], definitions))
    for name in path:
        if children := [child for schema in schemas for child in _iter_child_schemas(schema, name)]:
            schemas = list(walk_schemas(children, definitions))
    return schemas


def _iter_child_schemas(schema: Schema, name: str | int) -> Iterator[dict[str, Any]]:
    if member := schema.get("discriminator", {}).get("mapping", {}).get(str(name)):
        child = {"$ref": member} if isinstance(member, str) else member
    elif isinstance(name, int):
        child = next(iter(schema.get("prefixItems", ())[name:]), schema.get("items"))
    else:
        child = schema.get("properties", {}).get(name, schema.get("additionalProperties"))
    if isinstance(child, dict):
        yield child
