"""Finds the fields in a call's arguments that the tool would ignore, such as a misspelt `curency` in a dataclass.

A validator or a converter may read a key that the type does not declare. So the value is decoded again without the key,
and with another value for it, and the key is reported only if neither changes the result. If the value cannot be
decoded, as with a plan's references, or is too large for such a trial, only the type decides.

Fields are found at any depth, but the search ends after an argument's first 10,000 values. An alias is not
reported, nor is a key that a validator reads, or one of a model with `extra="allow"`.

Outside a worker, the application's payload converter is unknown, so a key that only the converter reads is reported
too. That is why a preview only warns. The same can happen in an argument with several hundred values. In an argument of
that size, the search may also miss a misspelt field in a model whose validator sees the raw input.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import fields, is_dataclass
from functools import partial
from itertools import islice
from typing import Any, NamedTuple, TypeAlias, cast

from pydantic import BaseModel, JsonValue
from pydantic_core import to_json

from rescind._core.adapters._encoding import decode_value, get_payload_converter, has_worker_converter
from rescind._core.adapters._signature import build_declared_model, get_field_types
from rescind._core.contract._errors import truncate_text
from rescind.parsing._schema_walker import Schema
from rescind.parsing._source_map import ValuePath
from rescind.parsing._suggestions import nearest
from rescind.parsing._undeclared_keys import KeyFinder, UndeclaredKey

_MAX_REPORTED = 10
_MAX_NAME_CHARS = 100
_MAX_TEXT_CHARS = 1_000
_TRIAL_BUDGET = 500
"""How many JSON values the trials of one argument may have in total. Each trial decodes its values four times."""

_MIN_TRIAL_COST = 25
_CHARS_PER_VALUE = 1_000
_MAX_TRIAL_ITEMS = 10
"""A trial shortens longer lists, because decoding a large value would stall a workflow."""

_OTHER_VALUE = "rescind-trial"

_Decoder: TypeAlias = Callable[[JsonValue], object]
_Leaves: TypeAlias = dict[tuple[object, ...], object]


class IgnoredField(NamedTuple):
    """The path of a field that has no effect, and the names that its object's type declares."""

    path: ValuePath
    known: tuple[str, ...]


def find_ignored_fields(model: type[BaseModel], arguments: JsonValue) -> list[IgnoredField]:
    """Return the first few ignored fields inside the arguments of a tool, whose request is `model`."""
    if not isinstance(arguments, dict):
        return []
    if not (declared := build_declared_model(model)):
        found = _find_in_value(model.__pydantic_core_schema__, arguments, partial(_validate, model))
        return [each for each in found if len(each.path) > 1]  # a request rejects unknown arguments
    ignored: list[IgnoredField] = []
    for name, kind in get_field_types(declared).items():
        if name in arguments and kind.adapter:
            found = _find_in_value(kind.adapter.core_schema, arguments[name], partial(_decode, model, name))
            ignored += [IgnoredField((name, *each.path), each.known) for each in found]
    return ignored[:_MAX_REPORTED]


def explain_ignored_fields(model: type[BaseModel], arguments: JsonValue) -> str:
    """Return a sentence for each field that would be ignored, with similar names. The core calls this by name."""
    ignored = find_ignored_fields(model, arguments)
    if isinstance(arguments, dict) and build_declared_model(model):
        # A framework may have dropped these before the request could reject them.
        known = tuple(model.model_fields)
        ignored += [IgnoredField((name,), known) for name in arguments if name not in known]
    sentences: list[str] = []
    for path, known in ignored[:_MAX_REPORTED]:
        name = truncate_text(".".join(map(str, path)), _MAX_NAME_CHARS)
        sentences.append(f"The field {name} is unknown. Correct or remove it.{nearest(str(path[-1]), known)}")
    return truncate_text(" ".join(sentences), _MAX_TEXT_CHARS)


def _validate(model: type[BaseModel], value: JsonValue) -> object:
    return model.model_validate_json(to_json(value))


def _decode(model: type[BaseModel], name: str, value: JsonValue) -> object:
    """Outside a worker, the converter is unknown. Pydantic's then stands in, because it reads the most keys."""
    kind = get_field_types(model)[name]
    if has_worker_converter() or kind.adapter is None:
        return decode_value(value, kind.hint, get_payload_converter())
    return kind.adapter.validate_json(to_json(value))


def _find_in_value(schema: Schema, value: JsonValue, decode: _Decoder) -> list[IgnoredField]:
    candidates: list[UndeclaredKey] = []
    with suppress(Exception):  # a type may have no usable schema, and that must not stop a call
        candidates = sorted(KeyFinder(schema).find(value), key=lambda key: not key.is_certain)
    ignored = islice(_select_ignored(candidates, value, decode), _MAX_REPORTED)
    return [IgnoredField(key.path, key.known) for key in ignored]


def _select_ignored(
    keys: Sequence[UndeclaredKey], value: JsonValue, decode: _Decoder
) -> Iterator[UndeclaredKey]:
    """The same key in the items of a list or a map needs only one trial, unless their types may differ."""
    verdicts: dict[object, bool] = {}
    budget = _TRIAL_BUDGET
    for key in keys:
        field = (key.path[-1], key.known) if key.is_certain else key.path
        if field not in verdicts and budget >= 0:
            budget -= _estimate_trial_cost(key, value)
            if budget >= 0:
                verdicts[field] = _is_ignored(key, value, decode)
        if verdicts.get(field, key.is_certain):
            yield key


def _estimate_trial_cost(key: UndeclaredKey, value: JsonValue) -> int:
    shortened = _edit_object(value, key.path[:-1], lambda given: given)
    return max(_count_values(shortened), _MIN_TRIAL_COST)


def _count_values(value: JsonValue) -> int:
    match value:
        case dict():
            return 1 + sum(map(_count_values, value.values()))
        case list():
            return 1 + sum(map(_count_values, value))
        case str():
            return 1 + len(value) // _CHARS_PER_VALUE
        case _:
            return 1


def _is_ignored(key: UndeclaredKey, value: JsonValue, decode: _Decoder) -> bool:
    name = str(key.path[-1])

    def decode_with(edit: Callable[[dict[str, JsonValue]], JsonValue]) -> _Leaves:
        decoded = decode(_edit_object(value, key.path[:-1], edit))
        leaves = _list_leaves(decoded, ())
        return {path: leaf for path, leaf in leaves if not (key.in_typed_dict and name in path)}

    try:
        first = decode_with(lambda given: given)
        second = decode_with(lambda given: given)
        unstable = _list_differences(first, second)  # a default may be random, or the current time
    except Exception:  # noqa: BLE001  (the application's validators may raise anything)
        return key.is_certain
    with suppress(Exception):
        removed = decode_with(lambda given: {each: item for each, item in given.items() if each != name})
        replaced = decode_with(lambda given: given | {name: _OTHER_VALUE})
        return _list_differences(first, removed) | _list_differences(first, replaced) <= unstable
    return False


def _list_differences(first: _Leaves, second: _Leaves) -> set[tuple[object, ...]]:
    return {path for path in first | second if first.get(path, ...) != second.get(path, ...)}


def _edit_object(value: Any, path: ValuePath, edit: Callable[[dict[str, JsonValue]], JsonValue]) -> JsonValue:
    """Return a shortened copy, in which the object at `path` is edited."""
    if not path:
        return edit({name: _shorten(item) for name, item in value.items()})
    step = path[0]
    edited = _edit_object(value[step], path[1:], edit)
    if isinstance(step, str):
        return {name: edited if name == step else _shorten(item) for name, item in value.items()}
    if len(value) > _MAX_TRIAL_ITEMS:
        return [edited]
    return [edited if index == step else _shorten(item) for index, item in enumerate(value)]


def _shorten(value: JsonValue) -> JsonValue:
    match value:
        case dict():
            return {name: _shorten(item) for name, item in value.items()}
        case list():
            return [_shorten(item) for item in value[:_MAX_TRIAL_ITEMS]]
        case _:
            return value


def _list_leaves(decoded: object, path: tuple[object, ...]) -> Iterator[tuple[tuple[object, ...], object]]:
    """Yield the type of each container in a decoded value, and each plain value, with its path."""
    members: Any
    if isinstance(decoded, BaseModel):
        members = [*decoded, *(decoded.__pydantic_private__ or {}).items()]
    elif is_dataclass(decoded):
        members = [(field.name, getattr(decoded, field.name, None)) for field in fields(decoded)]
    elif isinstance(decoded, dict):
        members = cast("Any", decoded).items()
    elif isinstance(decoded, list | tuple):
        members = enumerate(cast("Any", decoded))
    else:
        yield path, decoded
        return
    yield path, type(cast("object", decoded))
    for name, member in members:
        yield from _list_leaves(member, (*path, name))
