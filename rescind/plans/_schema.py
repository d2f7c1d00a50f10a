"""JSON Schema generation and assignability checks. Undecidable cases pass and are validated at run time."""

from __future__ import annotations

import re
from collections.abc import Iterable
from copy import deepcopy
from dataclasses import dataclass
from typing import Any, Literal, TypeAlias

from pydantic import BaseModel

from rescind.parsing._schema_walker import MAX_SCHEMA_DEPTH, Schema, get_leaf_schemas

_FIELD = re.compile(r"^ {4}(\w+): (.*)$")
_HEADING = "Attributes:"


Mode: TypeAlias = Literal["validation", "serialization"]


_MADE: dict[tuple[type[BaseModel], Mode], dict[str, Any]] = {}


def described_schema(model: type[BaseModel], mode: Literal["validation", "serialization"]) -> dict[str, Any]:
    """Return a mutable copy of a model's JSON Schema."""
    return deepcopy(schema_of(model, mode))


def schema_of(model: type[BaseModel], mode: Mode) -> dict[str, Any]:
    """Return a model's cached JSON Schema. Callers must not modify it."""
    schema = _MADE.get((model, mode))
    if schema is None:
        schema = _MADE[model, mode] = _described(model.model_json_schema(mode=mode))
    return schema


def _described(schema: dict[str, Any]) -> dict[str, Any]:
    for definition in (schema, *schema.get("$defs", {}).values()):
        _describe(definition)
    return schema


def _describe(schema: dict[str, Any]) -> None:
    """Move the docstring's `Attributes:` entries from the model's description to its fields."""
    summary, heading, attributes = schema.get("description", "").partition(_HEADING)
    if not heading:
        return
    schema["description"] = summary.strip()
    for name, description in _fields(attributes).items():
        if name in schema.get("properties", {}):
            schema["properties"][name].setdefault("description", description)


def _fields(attributes: str) -> dict[str, str]:
    descriptions: dict[str, str] = {}
    name = ""
    for line in attributes.splitlines():
        if match := _FIELD.match(line):
            name = match[1]
            descriptions[name] = match[2]
        elif name and line.startswith(" " * 8):
            descriptions[name] += f" {line.strip()}"
    return descriptions


_NULL: Schema = {"type": "null"}
_ANYTHING: Schema = {}


@dataclass(frozen=True, slots=True)
class Typed:
    """A union of schemas with `$ref` and `anyOf` expanded, and the definitions that nested schemas refer to."""

    alternatives: tuple[Schema, ...]
    definitions: Schema

    def __str__(self) -> str:
        names = dict.fromkeys(_word(alternative) for alternative in self.alternatives)
        return " or ".join(names) or "nothing"


class NoSuchField(Exception):
    """The schema has no such field or item."""

    def __init__(self, name: str, known: Iterable[str]) -> None:
        super().__init__(name)
        self.name, self.known = name, sorted(known)


def typed(schema: Schema) -> Typed:
    """Return the type that a root schema describes."""
    return _within(schema, schema.get("$defs", {}))


def inside(parent: Typed, name: str | int) -> Typed:
    """Return the type of a field or item, or raise `NoSuchField`."""
    children = [part for alternative in parent.alternatives for part in _parts(alternative, str(name))]
    if not children:
        raise NoSuchField(str(name), _fields_schema(parent))
    return Typed(get_leaf_schemas(children, parent.definitions), parent.definitions)


def result_at(parent: Typed, path: Iterable[str]) -> Typed:
    """Return the type at `path`, nullable if any segment may be missing, or raise `NoSuchField`."""
    missing = False
    for name in path:
        missing = missing or any(_may_miss(alternative, name) for alternative in parent.alternatives)
        parent = inside(parent, name)
    return Typed((*parent.alternatives, _NULL), parent.definitions) if missing else parent


def without_null(source: Typed) -> Typed:
    """Remove null from a union."""
    return Typed(
        tuple(alternative for alternative in source.alternatives if alternative.get("type") != "null"),
        source.definitions,
    )


def fits(source: Typed, target: Typed, depth: int = MAX_SCHEMA_DEPTH) -> bool:
    """Return whether `target` accepts every alternative of `source`."""
    return depth == 0 or all(
        any(
            _fits(alternative, accepted, source.definitions, target.definitions, depth)
            for accepted in target.alternatives
        )
        for alternative in source.alternatives
    )


def _within(schema: Schema, definitions: Schema) -> Typed:
    return Typed(get_leaf_schemas([schema], definitions), definitions)


def _parts(schema: Schema, name: str) -> list[Schema]:
    kind = schema.get("type")
    if kind is None:
        return [_ANYTHING]
    if kind == "array":
        return [schema.get("items", _ANYTHING)] if name.isdecimal() else []
    if kind != "object":
        return []
    field = schema.get("properties", {}).get(name)
    return _of_map(schema) if field is None else [field]


def _of_map(schema: Schema) -> list[Schema]:
    """Return the value schemas of a map with arbitrary keys, or an empty list for other objects."""
    if patterns := schema.get("patternProperties"):
        return list(patterns.values())
    additional = schema.get("additionalProperties", not schema.get("properties"))
    return [] if additional is False else [_ANYTHING if additional is True else additional]


def _may_miss(schema: Schema, name: str) -> bool:
    return schema.get("type") in ("null", "array") or name not in schema.get("properties", {})


def _fields_schema(parent: Typed) -> set[str]:
    return {name for alternative in parent.alternatives for name in alternative.get("properties", {})}


def _fits(source: Schema, target: Schema, source_defs: Schema, target_defs: Schema, depth: int) -> bool:
    values, allowed = _values(source), _values(target)
    if values is not None and allowed is not None:
        return all(value in allowed for value in values)
    source_types, target_types = _kinds(source), _kinds(target)
    if target_types and not all(
        kind in target_types or (kind == "integer" and "number" in target_types) for kind in source_types
    ):
        return False
    if source.get("type") == target.get("type") == "array":
        source_items, target_items = source.get("items", _ANYTHING), target.get("items", _ANYTHING)
        return fits(_within(source_items, source_defs), _within(target_items, target_defs), depth - 1)
    if source.get("type") == target.get("type") == "object":
        return _object_fits(source, target, source_defs, target_defs, depth)
    return True


def _object_fits(
    source: Schema, target: Schema, source_defs: Schema, target_defs: Schema, depth: int
) -> bool:
    """Return whether the source has all required fields, and the target accepts all its fields and map values."""
    fields: Schema = source.get("properties", {})
    if any(name not in fields for name in target.get("required", [])):
        return False
    target_type, values = Typed((target,), target_defs), _of_map(source)
    if values and not fits(
        Typed(get_leaf_schemas(values, source_defs), source_defs),
        Typed(get_leaf_schemas(_of_map(target), target_defs), target_defs),
    ):
        return False
    try:
        parts = [(field, inside(target_type, name)) for name, field in fields.items()]
    except NoSuchField:
        return False
    return all(fits(_within(field, source_defs), part, depth - 1) for field, part in parts)


def _values(schema: Schema) -> list[Any] | None:
    return [schema["const"]] if "const" in schema else schema.get("enum")


def _kinds(schema: Schema) -> set[str]:
    """Return the schema's JSON types, or an empty set if it is untyped."""
    kind: str | list[str] = schema.get("type", [])
    return {kind} if isinstance(kind, str) else set(kind)


def _word(schema: Schema) -> str:
    return "/".join(sorted(_kinds(schema))) or "anything"
