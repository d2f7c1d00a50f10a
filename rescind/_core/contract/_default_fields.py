"""Compares a request's JSON with its declared types, without the cost of decoding it.

A step's origin stores the fields that have their default value, which summaries omit.
"""

import dataclasses
import functools
import inspect
import typing
from collections.abc import Iterator
from contextlib import suppress
from types import NoneType, UnionType
from typing import Any, cast

from pydantic import BaseModel, JsonValue
from pydantic.fields import FieldInfo
from pydantic_core import PydanticUndefined, to_jsonable_python

from rescind._core.contract._sensitive import DeclaredAs, read_type_hints


def find_default_fields(hint: Any, value: JsonValue, prefix: str = "") -> Iterator[str]:
    """Yield the dotted paths of the fields that equal a constant default, in nested models and dataclasses too."""
    if not isinstance(value, dict) or not inspect.isclass(hint):
        return
    for name, field_hint, default in _list_fields(cast("Any", hint)):
        if (member := value.get(name)) is None:  # a summary omits it anyway
            continue
        if member == default:
            yield prefix + name
        elif type(member) is dict:
            yield from find_default_fields(field_hint, member, f"{prefix}{name}.")


def has_only_declared_keys(hint: Any, value: JsonValue) -> bool:
    """Return True if every key of the JSON, at any depth, is the name of a field of its declared model or dataclass.

    The result is also False for an object or array whose type this function does not follow, such as a union.
    """
    if type(value) is list:
        item_hints = typing.get_args(hint) if typing.get_origin(hint) is list else ()
        item_hint = item_hints[0] if item_hints else None
        return all(has_only_declared_keys(item_hint, item) for item in value)
    if type(value) is not dict:
        return True
    if not isinstance(hint, type):
        return False
    names, nested = _split_fields(hint)
    if not value.keys() <= names:
        return False
    return all(has_only_declared_keys(field_hint, value.get(name)) for name, field_hint in nested)


@functools.lru_cache(maxsize=1024)
def _split_fields(cls: Any) -> tuple[frozenset[str], list[tuple[str, Any]]]:
    """Return the names of all fields, and the name and type of each that may hold an object or an array."""
    fields = _list_fields(cls)
    nested = [(name, hint) for name, hint, _ in fields if hint not in (str, int, float, bool)]
    return frozenset(name for name, _, _ in fields), nested


def _unwrap_optional(hint: Any) -> Any:
    options = typing.get_args(hint)
    is_optional = typing.get_origin(hint) in (typing.Union, UnionType) and options[1:] == (NoneType,)
    return options[0] if is_optional else hint


def _get_declared_type(field: FieldInfo) -> Any:
    """Return a field's type. A field that holds an activity's argument as JSON has the parameter's type."""
    return next((mark.hint for mark in field.metadata if isinstance(mark, DeclaredAs)), field.annotation)


@functools.lru_cache(maxsize=1024)
def _list_fields(cls: type[Any]) -> list[tuple[str, Any, JsonValue]]:
    """Return each field's name, its type without `| None`, and its default as JSON or else None."""
    if issubclass(cls, BaseModel):
        return [
            (name, _unwrap_optional(_get_declared_type(field)), _encode_default(field.default))
            for name, field in cls.model_fields.items()
        ]
    if dataclasses.is_dataclass(cls):
        hints = read_type_hints(cls)
        return [
            (each.name, _unwrap_optional(hints.get(each.name)), _encode_default(each.default))
            for each in dataclasses.fields(cls)
        ]
    return []


def _encode_default(default: object) -> JsonValue:
    encoded: JsonValue = None
    if default is not PydanticUndefined and default is not dataclasses.MISSING:
        with suppress(Exception):  # a sentinel or a client, for example
            encoded = to_jsonable_python(default)
    return encoded
