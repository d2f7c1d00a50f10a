"""Finds the keys in a JSON value that its type does not declare, without running the application's code.

It reads Pydantic's core schema, because a JSON Schema shows only one alias of a field, and no validators.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from pydantic import JsonValue

from rescind.parsing._schema_walker import Schema
from rescind.parsing._source_map import ValuePath

_MAX_VISITS = 10_000
"""The search runs in workflow code, so it ends after this many values."""

_ANY: Schema = {"type": "any"}
_OPEN_TYPES = ("any", "function-plain")
_RECORD_TYPES = ("model-fields", "dataclass-args", "typed-dict")
_MAP_TYPES = ("dict", "ordered-dict", "frozendict")
_LIST_TYPES = ("list", "set", "frozenset", "generator", "deque")
_INNER_KEYS = ("schema", "json_schema", "lax_schema", "arguments_schema")


class UndeclaredKey(NamedTuple):
    """A key of an object whose type has no such field.

    Attributes:
        path: Where the key is, including the key itself.
        known: The keys that the type declares.
        is_certain: False if a validator or another member of a union may read the key.
        in_typed_dict: Whether a converter may pass the key on, as Temporal's does for a `TypedDict`.
    """

    path: ValuePath
    known: tuple[str, ...]
    is_certain: bool
    in_typed_dict: bool


class _Type(NamedTuple):
    """One type that a value may have. `is_rewritten` says that a validator sees the raw value first."""

    schema: Schema
    config: Mapping[str, Any]
    is_rewritten: bool

    def enter(self, schema: Schema) -> _Type:
        """Return the type of a part of the value."""
        return self._replace(schema=schema)


class KeyFinder:
    """Compares values with one core schema."""

    def __init__(self, schema: Schema) -> None:
        self._root = _Type(schema, {}, is_rewritten=False)
        self._definitions = {each["ref"]: each for each in schema.get("definitions", ())}
        self._visits = 0

    def find(self, value: JsonValue) -> Iterator[UndeclaredKey]:
        """Yield the undeclared keys at any depth."""
        self._visits = 0
        return self._visit(value, [self._root], ())

    def _limit_visits[MemberT](self, members: Iterable[MemberT]) -> Iterator[MemberT]:
        for member in members:
            if self._visits >= _MAX_VISITS:
                return
            self._visits += 1
            yield member

    def _visit(self, value: JsonValue, types: Sequence[_Type], path: ValuePath) -> Iterator[UndeclaredKey]:
        if not types:
            return
        match value:  # Temporal's sandbox replaces `isinstance` with a much slower Python function
            case dict():
                yield from self._visit_object(value, self._expand(types), path)
            case list():
                members = self._expand(types)
                for index, item in self._limit_visits(enumerate(value)):
                    items = [
                        each.enter(schema) for each in members if (schema := _get_item(each.schema, index))
                    ]
                    yield from self._visit(item, items, (*path, index))
            case _:
                pass

    def _visit_object(
        self, value: dict[str, JsonValue], members: Sequence[_Type], path: ValuePath
    ) -> Iterator[UndeclaredKey]:
        objects = [(each, _list_fields(each), _get_other_values(each)) for each in members]
        closed = [(each, fields) for each, fields, other in objects if _is_record(each) and other is None]
        for key, item in self._limit_visits(value.items()):
            takers = [
                each.enter(schema) for each, fields, other in objects if (schema := fields.get(key, other))
            ]
            if lacking := [each for each, fields in closed if key not in fields]:
                is_certain = not takers and not any(each.is_rewritten for each in lacking)
                yield UndeclaredKey(
                    path=(*path, key),
                    known=tuple(name for _, fields in closed for name in fields if name != key),
                    is_certain=is_certain,
                    in_typed_dict=is_certain and all(each.schema["type"] == "typed-dict" for each in lacking),
                )
            yield from self._visit(item, takers, (*path, key))

    def _expand(self, types: Iterable[_Type]) -> list[_Type]:
        """Replace each union, reference and wrapper with the types in it."""
        pending = list(types)
        seen: set[tuple[int, bool]] = set()
        members: list[_Type] = []
        while pending:
            schema, config, is_rewritten = member = pending.pop()
            if (id(schema), is_rewritten) in seen:
                continue
            seen.add((id(schema), is_rewritten))
            if inner := self._list_inner_schemas(schema):
                has_validator = schema["type"] in ("function-before", "function-wrap") or schema.get(
                    "custom_init"
                )
                outer = _Type(schema, schema.get("config", config), is_rewritten or bool(has_validator))
                pending += map(outer.enter, inner)
            else:
                members.append(member)
        return members

    def _list_inner_schemas(self, schema: Schema) -> list[Schema]:
        match schema["type"]:
            case "definition-ref":
                return [self._definitions.get(schema["schema_ref"], _ANY)]
            case "union":  # a member can be paired with its label
                return [each if "type" in each else each[0] for each in schema["choices"]]
            case "tagged-union":
                return list(schema["choices"].values())
            case "chain":
                return list(schema["steps"][:1])
            case _:
                return [schema[key] for key in _INNER_KEYS if type(schema.get(key)) is dict][:1]


def _is_record(member: _Type) -> bool:
    return member.schema["type"] in _RECORD_TYPES


def _list_fields(member: _Type) -> dict[str, Schema]:
    """Return the schema of a record's field for each key under which it can be given."""
    if not _is_record(member):
        return {}
    fields = member.schema["fields"]
    if member.schema["type"] == "dataclass-args":
        fields = {field["name"]: field for field in fields}
    is_model = member.schema["type"] == "model-fields"  # Temporal's converter reads the others by name
    takes_names = (
        not is_model or member.config.get("validate_by_name") or member.config.get("populate_by_name")
    )
    keys: dict[str, Schema] = {}
    for name, field in fields.items():
        aliases = _list_alias_paths(field)
        if takes_names or not aliases:
            keys[name] = field["schema"]
        for key, *below in aliases:
            keys[key] = _ANY if below else field["schema"]
    return keys


def _list_alias_paths(field: Schema) -> list[Any]:
    alias: Any = field.get("validation_alias")
    if not alias:
        return []
    if type(alias) is str:
        return [[alias]]
    return [alias] if type(alias[0]) is str else list(alias)


def _get_other_values(member: _Type) -> Schema | None:
    """Return the schema of the values under keys that are not fields, or None if the type takes none."""
    schema = member.schema
    if not _is_record(member):
        return schema.get("values_schema", _ANY) if schema["type"] in (*_OPEN_TYPES, *_MAP_TYPES) else None
    config = schema.get("config", member.config)
    allows_extra = "allow" in (schema.get("extra_behavior"), config.get("extra_fields_behavior"))
    return schema.get("extras_schema", _ANY) if allows_extra else None


def _get_item(schema: Schema, index: int) -> Schema | None:
    """Return the schema of a list's item, or None if the type takes no such item."""
    kind = schema["type"]
    if kind in _OPEN_TYPES or kind in _LIST_TYPES:
        items: list[Schema] = [schema.get("items_schema", _ANY)]
    elif kind == "tuple":
        items = schema["items_schema"]
    elif kind in ("arguments", "named-tuple"):
        items = [field["schema"] for field in schema.get("arguments_schema") or schema["fields"]]
    else:
        items = []
    return items[min(index, len(items) - 1)] if items else None
