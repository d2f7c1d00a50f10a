"""Formats Pydantic validation errors for users, with examples instead of regular expressions."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from typing import Any, NamedTuple

from pydantic import BaseModel
from pydantic.errors import PydanticUserError
from pydantic_core import ErrorDetails

from rescind.parsing._schema_walker import Schema, walk_schemas
from rescind.parsing._source_map import Path
from rescind.parsing._suggestions import nearest as _nearest

_LONGEST = 60

_NEEDED = {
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

_MISSING, _EMPTY = "is missing", "is empty"


class Said(NamedTuple):
    """A validation error (`wrong`) and its fix (`remedy`), both without a final period."""

    wrong: str
    remedy: str

    def about(self, name: str) -> str:
        """Return the error prefixed with a field name."""
        if self.wrong in (_MISSING, _EMPTY):
            return f"{name} {self.wrong}"
        return f"{name}: {self.wrong}" if name else self.wrong


def said_of(
    model: type[BaseModel], error: ErrorDetails, nearest: Callable[[str, Iterable[str]], str] = _nearest
) -> Said:
    """Explain one Pydantic validation error.

    Args:
        model: The model that failed validation.
        error: An entry of `ValidationError.errors()`.
        nearest: Suggests similar names for an unknown field.
    """
    path, kind = error["loc"], error["type"]
    if kind == "extra_forbidden":
        suggestion = nearest(str(path[-1]), _names(model, path[:-1])).rstrip(".")
        return Said(
            "unknown field", f"Remove it, or correct its name.{suggestion}" if suggestion else "Remove it"
        )
    if kind == "value_error":
        return Said(error["msg"].removeprefix("Value error, ").rstrip("."), "")
    example = _example(model, path)
    such_as = f", such as {example}" if example else ""
    if kind == "missing":
        return Said(_MISSING, f"Add it{such_as}")
    if error["input"] == "":
        return Said(_EMPTY, f"Provide a value{such_as}")
    return _said_of_form(error, example)


def _said_of_form(error: ErrorDetails, example: str) -> Said:
    kind, value = error["type"], error["input"]
    remedy = f"Example: {example}" if example else ""
    if kind in _NEEDED:
        return Said(f"{_NEEDED[kind]}{_and_it_is(value)}", _as_needed(kind, value) or remedy)
    if kind == "string_pattern_mismatch" and example:
        return Said(f"invalid format{_and_it_is(value)}", remedy)
    message = error["msg"]
    return Said(f"{message[:1].lower()}{message[1:]}{_and_it_is(value)}", remedy)


def shown(given: object) -> str:
    """Format a value for an error message, truncating it if long."""
    if isinstance(given, dict):
        return "an object"
    if isinstance(given, list):
        return "a list"
    text = json.dumps(given, ensure_ascii=False, default=str)
    return text if len(text) <= _LONGEST else f"{text[: _LONGEST - 1]}…"


def _and_it_is(value: object) -> str:
    return f", got {shown(value)}"


def _as_needed(kind: str, value: object) -> str:
    """Suggest how to write the value as the expected type, if that is obvious."""
    if kind == "string_type" and isinstance(value, bool | int | float):
        return f"Quote it: {json.dumps(json.dumps(value))}"
    if kind == "list_type" and isinstance(value, dict):
        return "Use a list: start each item with '- ' in YAML, or enclose the items in [ ] in JSON"
    return ""


def _example(model: type[BaseModel], path: Path) -> str:
    examples = (example for schema in _at(model, path) for example in schema.get("examples", ()))
    return next((str(example) for example in examples), "")


def _names(model: type[BaseModel], path: Path) -> set[str]:
    return {name for schema in _at(model, path) for name in schema.get("properties", ())}


@lru_cache(maxsize=32)
def _schema(model: type[BaseModel]) -> dict[str, Any]:
    try:
        return model.model_json_schema()
    except PydanticUserError:  # a field type has no JSON Schema
        return {}


def _at(model: type[BaseModel], path: Path) -> list[Schema]:
    """Return the schemas at `path`, skipping Pydantic's union member labels."""
    root = _schema(model)
    definitions = root.get("$defs", {})
    schemas = list(walk_schemas([root], definitions))
    for name in path:
        if children := [child for schema in schemas for child in _inside(schema, name)]:
            schemas = list(walk_schemas(children, definitions))
    return schemas


def _inside(schema: Schema, name: str | int) -> Iterator[dict[str, Any]]:
    if isinstance(name, int):
        child = schema.get("items")
    else:
        child = schema.get("properties", {}).get(name, schema.get("additionalProperties"))
    if isinstance(child, dict):
        yield child
