"""Converts the arguments of a model's call back from the forms that providers' schemas require."""

from collections.abc import Iterable
from typing import Any

from pydantic import JsonValue

from rescind.parsing._schema_walker import Schema, get_leaf_schemas
from rescind.plans._model_schemas import list_json_types


def convert_arguments(value: JsonValue, schemas: Iterable[Schema], definitions: Schema) -> JsonValue:
    """Drop the nulls that stand for an omitted field, and restore the maps of `replace_maps`, at any depth."""
    leaves = get_leaf_schemas(schemas, definitions)
    if isinstance(value, list) and (items := [leaf["items"] for leaf in leaves if "items" in leaf]):
        return [convert_arguments(item, items, definitions) for item in value]
    if isinstance(value, list) and any(map(_is_map, leaves)):
        value = _restore_map(value)
    if not isinstance(value, dict):
        return value
    objects = [leaf for leaf in leaves if _has_matching_fields(leaf, value)] or leaves
    kept: dict[str, JsonValue] = {}
    for name, child in value.items():
        owners = [leaf for leaf in objects if name in leaf.get("properties", ())]
        if child is None and owners and not any(is_null_a_value(leaf, name, definitions) for leaf in owners):
            continue
        fields = [leaf["properties"][name] for leaf in owners] or [
            _get_map_values(leaf) for leaf in objects if _is_map(leaf)
        ]
        kept[name] = convert_arguments(child, fields, definitions) if fields else child
    return kept


def _has_matching_fields(schema: Schema, value: dict[str, JsonValue]) -> bool:
    """Select the member of a union by its field names and constants."""
    fields = schema.get("properties", {})
    return all(
        name in fields and child in (None, fields[name].get("const", child)) for name, child in value.items()
    )


def is_null_a_value(parent: Schema, name: str, definitions: Schema) -> bool:
    """Return whether a field accepts null and has no other default for which null would stand."""
    field = parent["properties"][name]
    has_other_default = name not in parent.get("required", ()) and field.get("default", ...) is not None
    return is_nullable(field, definitions) and not has_other_default


def is_nullable(field: Schema, definitions: Schema) -> bool:
    """Return whether null is among a field's declared types."""
    return any(leaf.get("type") == "null" for leaf in get_leaf_schemas([field], definitions))


def replace_maps(schema: Schema) -> dict[str, Any]:
    """Describe each nested map as a list of entries, for clients that cannot express arbitrary keys."""

    def replace(child: Schema) -> Schema:
        if not _is_map(child):
            return replace_maps(child)
        fields = {"key": {"type": "string"}, "value": replace(_get_map_values(child))}
        entry = {"type": "object", "properties": fields, "required": [*fields], "additionalProperties": False}
        return {"type": "array", "items": entry} | {key: child[key] for key in child.keys() & {"description"}}

    replaced = dict(schema)
    if (
        schema.get("anyOf") == list_json_types()
    ):  # a list of entries is also a value, and could not be restored
        return replaced
    for keyword in schema.keys() & {"properties", "$defs"}:
        replaced[keyword] = {name: replace(child) for name, child in schema[keyword].items()}
    for keyword in schema.keys() & {"anyOf", "oneOf"}:
        replaced[keyword] = [replace(child) for child in schema[keyword]]
    if schema.get("items"):
        replaced["items"] = replace(schema["items"])
    return replaced


def _is_map(schema: Schema) -> bool:
    allows_other_keys = "patternProperties" in schema or schema.get("additionalProperties", True) is not False
    return schema.get("type") == "object" and not schema.get("properties") and allows_other_keys


def _get_map_values(schema: Schema) -> Schema:
    values: Schema | bool = next(
        iter(schema.get("patternProperties", {}).values()), schema.get("additionalProperties", {})
    )
    return {} if isinstance(values, bool) else values


def _restore_map(entries: list[JsonValue]) -> JsonValue:
    """Return the map, or the list itself if it has anything but entries with distinct keys."""
    pairs = (entry for entry in entries if isinstance(entry, dict) and entry.keys() == {"key", "value"})
    restored = {str(pair["key"]): pair["value"] for pair in pairs}
    return restored if len(restored) == len(entries) else entries
