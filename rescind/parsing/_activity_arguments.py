"""Finds the values that an activity's request accepts, but that the activity would misread or that `WhenNew` rejects.

The request accepts whatever a converter can decode, because it also holds workflows' own calls and stored requests.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import is_dataclass
from typing import Any, cast

from pydantic import BaseModel, JsonValue, ValidationError
from pydantic_core import ErrorDetails, to_json

from rescind._core.adapters._encoding import decode_value, get_payload_converter, has_worker_converter
from rescind._core.adapters._signature import build_declared_model, get_field_types
from rescind._core.contract._models import NEW
from rescind.parsing._error_messages import find_schemas_at
from rescind.parsing._source_map import ValuePath

_ACCEPTING_TYPES: dict[type, tuple[str, ...]] = {
    bool: ("boolean",),
    float: ("number",),
    str: ("string", "number"),
}


def list_declared_errors(model: type[BaseModel], value: JsonValue, **options: Any) -> list[ErrorDetails]:
    """Validate an activity's arguments against their annotations, or any other value against its model."""
    if not (declared := build_declared_model(model)):
        return _list_errors(model.__pydantic_validator__, value, options)
    return [
        {**error, "loc": (name, *error["loc"])}
        for name, kind in get_field_types(declared).items()
        if isinstance(value, dict) and name in value
        for error in _list_errors(kind.adapter, value[name], options)
    ]


def _list_errors(validator: Any, value: JsonValue, options: dict[str, Any]) -> list[ErrorDetails]:
    with suppress(Exception):  # an application's validator may crash, for example on a plan's expression
        try:
            validator.validate_json(to_json(value), **options)
        except ValidationError as error:
            return error.errors()
    return []


def find_suspect_arguments(model: type[BaseModel], value: JsonValue) -> list[ErrorDetails]:
    """Return an error for each value that breaks a `WhenNew` rule, or is a decimal or a boolean for an integer.

    Other lax values, such as "2" or None, reach an activity intact. The request of a `Tool` checks itself.
    """
    if not build_declared_model(model):
        return []
    lax = {(error["loc"], error["type"]) for error in list_declared_errors(model, value)}
    broken_rules: list[ErrorDetails] = [
        {**error, "type": "value_error"}
        for error in list_declared_errors(model, value, context=NEW)
        if (error["type"] in ("value_error", "assertion_error") or "url" not in error)  # or a custom error
        and (error["loc"], error["type"]) not in lax
        and error["input"] is not None
    ]
    coerced = [
        error
        for error in list_declared_errors(model, value, strict=True)
        if error["type"] == "int_type" and _is_coerced(model, value, error)
    ]
    errors = [*_find_cut_arguments(model, value), *coerced, *broken_rules]  # the last is the most specific
    return list({locate_error(value, error)[0]: error for error in errors}.values())


def find_empty_arguments(model: type[BaseModel], value: JsonValue) -> list[ValuePath]:
    """Return the path of each None that an activity would receive although its annotation takes none."""
    if not build_declared_model(model):
        return []
    empty = (error for error in list_declared_errors(model, value) if error["input"] is None)
    located = (locate_error(value, error) for error in empty)
    paths = dict.fromkeys(path for path, given in located if given is None)
    return [path for path in paths if not _takes_none(model, path)]


def _takes_none(model: type[BaseModel], path: ValuePath) -> bool:
    """Another member of a union may take it, and `nights: int = None` does so by its default."""
    return any(
        schema.get("type") == "null" or schema.get("default", ...) is None
        for schema in find_schemas_at(model, path)
    )


def _is_coerced(model: type[BaseModel], root: JsonValue, error: ErrorDetails) -> bool:
    """A value that a validator has replaced, or that another member of a union takes as it is, is not coerced."""
    value = error["input"]
    return (
        (type(value) in (bool, float) or (type(value) is str and "." in value))
        and value == locate_error(root, error)[1]
        and all(
            each.get("type") not in _ACCEPTING_TYPES[type(value)]
            for each in find_schemas_at(model, error["loc"])
        )
    )


def _find_cut_arguments(model: type[BaseModel], value: Any) -> Iterator[ErrorDetails]:
    """Ask the converter, which only a worker knows. Temporal's reads 2.5 as 2 for `int | float`, unlike Pydantic's."""
    for name, kind in get_field_types(model).items() if has_worker_converter() else ():
        with suppress(Exception):
            if _may_be_cut(model, value[name], (name,)):  # decoding a large value is slow
                decoded = decode_value(value[name], kind.hint, get_payload_converter())
                yield from _find_cut_fractions(value[name], decoded, (name,))


def _may_be_cut(model: type[BaseModel], value: JsonValue, path: ValuePath) -> bool:
    """Return whether there is a fraction anywhere but in a plain `float` field."""
    match value:
        case dict():
            return any(_may_be_cut(model, item, (*path, key)) for key, item in value.items())
        case list():
            return any(_may_be_cut(model, item, (*path, index)) for index, item in enumerate(value))
        case float() if not value.is_integer():
            types = {str(schema.get("type")) for schema in find_schemas_at(model, path)}
            return "integer" in types or "number" not in types
        case _:
            return False


def _find_cut_fractions(given: JsonValue, decoded: Any, path: ValuePath) -> Iterator[ErrorDetails]:
    """Models and the converter's own types are not entered, because their authors decide how to read a number."""
    if given == decoded:
        return
    members: Any = ()
    if isinstance(given, float) and type(decoded) is int and decoded == int(given):
        message = f"{given} would lose its fraction. To accept one, the activity must declare `float` or `float | int`"
        yield {"type": "value_error", "loc": path, "msg": message, "input": given}
    elif isinstance(given, dict) and is_dataclass(decoded):
        members = (((key, item), getattr(decoded, key, None)) for key, item in given.items())
    elif isinstance(given, dict) and isinstance(decoded, dict):
        members = zip(given.items(), cast("Any", decoded).values(), strict=False)
    elif isinstance(given, list) and isinstance(decoded, set | frozenset):
        members = (
            ((index, item), int(item))
            for index, item in enumerate(given)
            if isinstance(item, float) and item not in decoded and int(item) in decoded
        )
    elif isinstance(given, list) and isinstance(decoded, Sequence):
        members = zip(enumerate(given), cast("Any", decoded), strict=False)
    for (key, item), member in members:
        yield from _find_cut_fractions(item, member, (*path, key))


def locate_error(root: JsonValue, error: ErrorDetails) -> tuple[ValuePath, JsonValue]:
    """Return an error's path in the input, without Pydantic's union member labels, and the last value on that path."""
    path: list[str | int] = []
    value: JsonValue = root
    for count, name in enumerate(error["loc"], 1):
        match value, name:  # Temporal's sandbox replaces `isinstance` with a much slower Python function
            case dict() as fields, str() as key if key in fields:
                value = fields[key]
            case list() as items, int() as index if index < len(items):
                value = items[index]
            case _:
                if error["type"] != "missing" or count < len(error["loc"]):
                    continue
        path.append(name)
    return tuple(path), value
