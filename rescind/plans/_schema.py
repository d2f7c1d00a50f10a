"""JSON Schema generation and assignability checks. Undecidable cases pass and are validated at run time."""

import re
from collections.abc import Iterable
from copy import deepcopy
from dataclasses import dataclass
from typing import Any, Literal, TypeAlias

from pydantic import BaseModel

from rescind.parsing._schema_walker import MAX_SCHEMA_DEPTH, Schema, get_leaf_schemas

_ATTRIBUTE_LINE = re.compile(r"^ {4}(\w+): (.*)$")
_ATTRIBUTES_HEADING = "Attributes:"


SchemaMode: TypeAlias = Literal["validation", "serialization"]


_SCHEMA_CACHE: dict[tuple[type[BaseModel], SchemaMode], dict[str, Any]] = {}


def copy_model_schema(model: type[BaseModel], mode: Literal["validation", "serialization"]) -> dict[str, Any]:
    """Return a mutable copy of a model's JSON Schema."""
    return deepcopy(get_model_schema(model, mode))


def get_model_schema(model: type[BaseModel], mode: SchemaMode) -> dict[str, Any]:
    """Return a model's cached JSON Schema. Callers must not modify it."""
    schema = _SCHEMA_CACHE.get((model, mode))
    if schema is None:
        schema = _SCHEMA_CACHE[model, mode] = _add_field_descriptions(model.model_json_schema(mode=mode))
    return schema


def _add_field_descriptions(schema: dict[str, Any]) -> dict[str, Any]:
    for definition in (schema, *schema.get("$defs", {}).values()):
        _move_docs_to_fields(definition)
    return schema


def _move_docs_to_fields(schema: dict[str, Any]) -> None:
    """Move the docstring's `Attributes:` entries from the model's description to its fields."""
    summary, heading, attributes = schema.get("description", "").partition(_ATTRIBUTES_HEADING)
    if not heading:
        return
    schema["description"] = summary.strip()
    for name, description in _parse_attribute_docs(attributes).items():
        if name in schema.get("properties", {}):
            schema["properties"][name].setdefault("description", description)


def _parse_attribute_docs(attributes: str) -> dict[str, str]:
    descriptions: dict[str, str] = {}
    name = ""
    for line in attributes.splitlines():
        if match := _ATTRIBUTE_LINE.match(line):
            name = match[1]
            descriptions[name] = match[2]
        elif name and line.startswith(" " * 8):
            descriptions[name] += f" {line.strip()}"
    return descriptions


_NULL_SCHEMA: Schema = {"type": "null"}
_ANY_SCHEMA: Schema = {}


@dataclass(frozen=True, slots=True)
class SchemaUnion:
    """A union of schemas with `$ref` and `anyOf` expanded, and the definitions that nested schemas refer to."""

    alternatives: tuple[Schema, ...]
    definitions: Schema

    def __str__(self) -> str:
        names = dict.fromkeys(_format_json_types(alternative) for alternative in self.alternatives)
        return " or ".join(names) or "nothing"


class NoSuchField(Exception):
    """The schema has no such field or item."""

    def __init__(self, name: str, known: Iterable[str]) -> None:
        super().__init__(name)
        self.name = name
        self.known = sorted(known)


def to_schema_union(schema: Schema) -> SchemaUnion:
    """Return the type that a root schema describes."""
    return _expand_schema(schema, schema.get("$defs", {}))


def get_child_type(parent: SchemaUnion, name: str | int) -> SchemaUnion:
    """Return the type of a field or item, or raise `NoSuchField`."""
    children = [
        part for alternative in parent.alternatives for part in _get_child_schemas(alternative, str(name))
    ]
    if not children:
        raise NoSuchField(str(name), _get_field_names(parent))
    return SchemaUnion(get_leaf_schemas(children, parent.definitions), parent.definitions)


def get_type_at_path(parent: SchemaUnion, path: Iterable[str]) -> SchemaUnion:
    """Return the type at `path`, nullable if any segment may be missing, or raise `NoSuchField`."""
    missing = False
    for name in path:
        missing = missing or any(_can_be_missing(alternative, name) for alternative in parent.alternatives)
        parent = get_child_type(parent, name)
    return SchemaUnion((*parent.alternatives, _NULL_SCHEMA), parent.definitions) if missing else parent


def without_null(source: SchemaUnion) -> SchemaUnion:
    """Remove null from a union."""
    non_null = tuple(alternative for alternative in source.alternatives if alternative.get("type") != "null")
    return SchemaUnion(non_null, source.definitions)


def is_assignable(source: SchemaUnion, target: SchemaUnion, depth: int = MAX_SCHEMA_DEPTH) -> bool:
    """Return whether `target` accepts every alternative of `source`."""
    return depth == 0 or all(
        any(
            _is_schema_assignable(alternative, accepted, source.definitions, target.definitions, depth)
            for accepted in target.alternatives
        )
        for alternative in source.alternatives
    )


def _expand_schema(schema: Schema, definitions: Schema) -> SchemaUnion:
    return SchemaUnion(get_leaf_schemas([schema], definitions), definitions)


def _get_child_schemas(schema: Schema, name: str) -> list[Schema]:
    kind = schema.get("type")
    if kind is None:
        return [_ANY_SCHEMA]
    if kind == "array":
        return [schema.get("items", _ANY_SCHEMA)] if name.isdecimal() else []
    if kind != "object":
        return []
    field = schema.get("properties", {}).get(name)
    return _get_map_value_schemas(schema) if field is None else [field]


def _get_map_value_schemas(schema: Schema) -> list[Schema]:
    """Return the value schemas of a map with arbitrary keys, or an empty list for other objects."""
    if patterns := schema.get("patternProperties"):
        return list(patterns.values())
    additional = schema.get("additionalProperties", not schema.get("properties"))
    if additional is False:
        return []
    return [_ANY_SCHEMA if additional is True else additional]


def _can_be_missing(schema: Schema, name: str) -> bool:
    return schema.get("type") in ("null", "array") or name not in schema.get("properties", {})


def _get_field_names(parent: SchemaUnion) -> set[str]:
    return {name for alternative in parent.alternatives for name in alternative.get("properties", {})}


def _is_schema_assignable(
    source: Schema, target: Schema, source_defs: Schema, target_defs: Schema, depth: int
) -> bool:
    values = _get_enum_values(source)
    allowed = _get_enum_values(target)
    if values is not None and allowed is not None:
        return all(value in allowed for value in values)
    source_types = _get_json_types(source)
    target_types = _get_json_types(target)
    if target_types and not all(
        kind in target_types or (kind == "integer" and "number" in target_types) for kind in source_types
    ):
        return False
    if source.get("type") == target.get("type") == "array":
        source_items = source.get("items", _ANY_SCHEMA)
        target_items = target.get("items", _ANY_SCHEMA)
        return is_assignable(
            _expand_schema(source_items, source_defs), _expand_schema(target_items, target_defs), depth - 1
        )
    if source.get("type") == target.get("type") == "object":
        return _is_object_assignable(source, target, source_defs, target_defs, depth)
    return True


def _is_object_assignable(
    source: Schema, target: Schema, source_defs: Schema, target_defs: Schema, depth: int
) -> bool:
    """Return whether the source has all required fields, and the target accepts all its fields and map values."""
    fields: Schema = source.get("properties", {})
    if any(name not in fields for name in target.get("required", [])):
        return False
    target_type = SchemaUnion((target,), target_defs)
    values = _get_map_value_schemas(source)
    if values and not is_assignable(
        SchemaUnion(get_leaf_schemas(values, source_defs), source_defs),
        SchemaUnion(get_leaf_schemas(_get_map_value_schemas(target), target_defs), target_defs),
    ):
        return False
    try:
        parts = [(field, get_child_type(target_type, name)) for name, field in fields.items()]
    except NoSuchField:
        return False
    return all(is_assignable(_expand_schema(field, source_defs), part, depth - 1) for field, part in parts)


def _get_enum_values(schema: Schema) -> list[Any] | None:
    return [schema["const"]] if "const" in schema else schema.get("enum")


def _get_json_types(schema: Schema) -> set[str]:
    """Return the schema's JSON types, or an empty set if it is untyped."""
    kind: str | list[str] = schema.get("type", [])
    return {kind} if isinstance(kind, str) else set(kind)


def _format_json_types(schema: Schema) -> str:
    return "/".join(sorted(_get_json_types(schema))) or "anything"
