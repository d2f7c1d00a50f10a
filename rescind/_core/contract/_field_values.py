"""Reads a resource's fields as typed values, converts them to JSON, and compares them with stored JSON.

`SetFields` passes a value through three forms:

1. Typed, from `read_fields`: containers are dicts and lists, and a `Decimal` or a `datetime` keeps its type.
2. Dumped, from `dump_value`: JSON, except for binary data, NaN and the infinities. `SetFields` holds this form.
3. Stored, from `encode_value`: JSON, with tags for those exceptions. Before-images hold this form, so `decode_value`
   must keep reading what earlier releases wrote.

`is_same_value` compares a typed value with a dumped one. A wrong True lets an undo overwrite another writer's change,
and a wrong False sends the step to an operator.
"""

import base64
import dataclasses
import functools
import math
from collections.abc import Collection, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from typing import Any, cast

from pydantic import BaseModel, JsonValue, PydanticUserError, TypeAdapter
from pydantic_core import to_json, to_jsonable_python

# Stored, for the values that JSON cannot hold.
_BYTES_TAG = "rescind.bytes"
_FLOAT_TAG = "rescind.float"


class _Unordered(list[object]):
    """The members of a set."""


def read_fields(resource: object, names: Collection[str] | None = None) -> dict[str, object]:
    """Return those of the named fields that the resource has, or all of them. Containers become dicts and lists."""
    if isinstance(resource, BaseModel):
        fields = _read_model(resource, names)
    elif isinstance(resource, Mapping):
        fields = {_dump_key(key): value for key, value in cast("Mapping[object, object]", resource).items()}
    elif dataclasses.is_dataclass(resource):
        fields = {field.name: getattr(resource, field.name) for field in dataclasses.fields(resource)}
    else:
        raise TypeError(f"cannot read the fields of a {type(resource).__name__}; pass a mapping or a model")
    return {name: _unwrap(value) for name, value in fields.items() if names is None or name in names}


def dump_value(value: object) -> Any:
    """Convert a value of `read_fields` to JSON, except for binary data, NaN and the infinities."""
    if isinstance(value, dict):
        return {name: dump_value(item) for name, item in cast("dict[str, object]", value).items()}
    if isinstance(value, list):
        return [dump_value(item) for item in cast("list[object]", value)]
    if isinstance(value, bytes):
        with suppress(UnicodeDecodeError):
            return value.decode()
        return value
    return value if isinstance(value, float) else to_jsonable_python(value)


def encode_value(dumped: object) -> JsonValue:
    """Tag what `dump_value` left unconverted."""
    if isinstance(dumped, dict):
        return {name: encode_value(item) for name, item in cast("dict[str, object]", dumped).items()}
    if isinstance(dumped, list):
        return [encode_value(item) for item in cast("list[object]", dumped)]
    if isinstance(dumped, bytes):
        return {_BYTES_TAG: base64.b64encode(dumped).decode()}
    if isinstance(dumped, float) and not math.isfinite(dumped):
        return {_FLOAT_TAG: str(dumped)}
    return cast("JsonValue", dumped)


def decode_value(stored: object) -> Any:
    """Reverse `encode_value`."""
    if isinstance(stored, list):
        return [decode_value(item) for item in cast("list[object]", stored)]
    if not isinstance(stored, dict):
        return stored
    members = cast("dict[str, Any]", stored)
    if members.keys() == {_BYTES_TAG}:
        return base64.b64decode(members[_BYTES_TAG])
    if members.keys() == {_FLOAT_TAG}:
        return float(members[_FLOAT_TAG])
    return {name: decode_value(item) for name, item in members.items()}


def is_same_value(value: object, dumped: Any) -> bool:
    """Return whether `dumped`, read as the type that `value` has, equals it. Text is never read as another type."""
    if isinstance(value, dict):
        if not isinstance(dumped, dict):
            return False
        members = cast("dict[str, object]", value)
        other = cast("dict[str, object]", dumped)
        if members.keys() != other.keys():
            return False
        return all(is_same_value(item, other[name]) for name, item in members.items())
    if isinstance(value, list):
        return isinstance(dumped, list) and _has_same_items(cast("list[object]", value), cast("Any", dumped))
    if encode_value(dump_value(value)) == encode_value(dumped):
        return True
    # Only a value such as a number or a time can have several spellings.
    if value is None or isinstance(value, str | bytes | bool) or not isinstance(dumped, str | int | float):
        return False
    try:
        return _is_same_scalar(value, dumped)
    except ValueError, ArithmeticError, PydanticUserError:
        return False


def _has_same_items(items: list[object], dumped: list[object]) -> bool:
    if len(items) != len(dumped):
        return False
    if isinstance(items, _Unordered):
        return all(any(is_same_value(item, other) for other in dumped) for item in items)
    return all(map(is_same_value, items, dumped, strict=True))


def _is_same_scalar(value: object, dumped: str | float) -> bool:
    if isinstance(value, Decimal | int | float):
        return Decimal(str(value)) == Decimal(str(dumped))
    if not isinstance(dumped, str):
        return False
    kind: Any = type(value)
    parsed = _get_adapter(kind).validate_json(to_json(dumped))
    if isinstance(value, datetime) and value.tzinfo and parsed.tzinfo:
        # In the hour that a zone repeats, Python finds times of different zones unequal.
        return bool(value.astimezone(UTC) == parsed.astimezone(UTC))
    return bool(value == parsed)


@functools.cache
def _get_adapter(value_type: type[Any]) -> TypeAdapter[Any]:
    # Subclasses from libraries such as pendulum have no schema of their own.
    return TypeAdapter(datetime if issubclass(value_type, datetime) else value_type)


def _unwrap(value: object) -> object:
    """Return a value in the typed form: an enum becomes its value, and a container a dict or a list."""
    while isinstance(value, Enum):
        value = value.value
    if isinstance(value, bytearray | memoryview):
        return bytes(cast("bytes", value))
    if isinstance(value, BaseModel):
        return _unwrap(_dump_model(value, None))
    if isinstance(value, Mapping) or dataclasses.is_dataclass(value):
        return read_fields(cast("object", value))
    if isinstance(value, AbstractSet):
        return _Unordered(map(_unwrap, cast("AbstractSet[object]", value)))
    if isinstance(value, Sequence) and not isinstance(value, str | bytes):
        return [_unwrap(item) for item in cast("Sequence[object]", value)]
    return value


def _dump_key(key: object) -> str:
    """Return a mapping's key as Pydantic writes it in JSON."""
    return key if type(key) is str else str(next(iter(to_jsonable_python({key: None}))))


def _read_model(model: BaseModel, names: Collection[str] | None) -> dict[str, object]:
    """Serialize only the named fields if the model declares them all. Fields are known by their aliases."""
    declared = {field.serialization_alias or name: name for name, field in type(model).model_fields.items()}
    declared |= {field.alias or name: name for name, field in type(model).model_computed_fields.items()}
    declared |= {name: name for name in model.model_extra or ()}
    include = None
    if names is not None and declared.keys() >= {*names}:
        include = {declared[name] for name in names}
    return cast("dict[str, object]", _dump_model(model, include))


def _dump_model(model: BaseModel, include: set[str] | None) -> object:
    """Keep the values' types, except where the model has a JSON form of its own."""
    try:
        dumped = to_jsonable_python(model, include=include)
    except ValueError:  # binary data
        return model.model_dump(by_alias=True, include=include)
    try:
        return _prefer_typed(_unwrap(model.model_dump(by_alias=True, include=include)), dumped)
    except TypeError:  # a set of models has no Python form
        return dumped


def _prefer_typed(typed: object, dumped: object) -> object:
    """Merge a model's Python and JSON dumps. A typed value is kept only if `dump_value` gives the model's JSON."""
    if isinstance(typed, dict) and isinstance(dumped, dict):
        members = cast("dict[str, object]", typed)
        return {
            name: _prefer_typed(members.get(name), item)
            for name, item in cast("dict[str, object]", dumped).items()
        }
    value = cast("Any", typed)
    with suppress(ValueError):  # a type that only the model can serialize
        plain = dump_value(value)
        # A model writes NaN as null or as a constant, and the members of a set in any order.
        is_usual = to_json(plain, inf_nan_mode="null") == to_json(dumped, inf_nan_mode="null")
        if is_usual or (isinstance(value, _Unordered) and is_same_value(value, dumped)):
            return value
    return dumped
