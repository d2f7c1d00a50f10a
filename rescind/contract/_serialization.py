"""A tool's models as JSON: written the same at every replay, and such that what is read back is what was written."""

from __future__ import annotations

import dataclasses
import functools
import typing
from collections.abc import Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from inspect import isclass
from typing import Any, cast

from pydantic import AliasChoices, BaseModel, JsonValue, RootModel
from pydantic.fields import FieldInfo
from pydantic_core import from_json, to_json


def written(request: BaseModel) -> JsonValue:
    """A request as JSON, which is the same in every process.

    Raises:
        ValueError: A value has no form in JSON: half of a surrogate pair, or bytes that are no UTF-8.
    """
    by_alias = True if _is_read_by_alias(type(request)) else None
    plain: JsonValue = request.model_dump(mode="json", round_trip=True, by_alias=by_alias)
    return _in_order(request, plain)


def is_finite(plain: JsonValue) -> bool:
    """Whether no number in it is NaN or an infinity, for which JSON has no form."""
    return bool(from_json(to_json(plain, inf_nan_mode="null")) == plain)


def without_computed(kind: type[BaseModel], plain: JsonValue) -> JsonValue:
    """The JSON of a model without its computed fields, with which results were written before."""
    computed = _only_computed(kind)
    return _without(computed, plain) if computed else plain


@functools.cache
def _only_computed(kind: type[BaseModel]) -> frozenset[str]:
    """The names that are computed in one of its models, and a field in none."""
    computed = {name for model in models(kind) for name in model.model_computed_fields}
    return frozenset(computed - {name for model in models(kind) for name in model.model_fields})


def _without(names: frozenset[str], plain: JsonValue) -> JsonValue:
    if isinstance(plain, dict):
        return {name: _without(names, value) for name, value in plain.items() if name not in names}
    return [_without(names, each) for each in plain] if isinstance(plain, list) else plain


def _in_order(value: object, plain: JsonValue) -> JsonValue:
    """The JSON of a value with its sets sorted: their own order is another one in each process."""
    if isinstance(value, RootModel):
        return _in_order(cast("RootModel[object]", value).root, plain)
    if isinstance(plain, dict):
        return {name: _in_order(part, plain[name]) for name, part in _parts(value, plain)}
    if isinstance(plain, list) and isinstance(value, AbstractSet | Sequence):
        parts = cast("AbstractSet[object] | Sequence[object]", value)
        if len(parts) == len(plain):
            ordered = [_in_order(part, each) for part, each in zip(parts, plain, strict=True)]
            return sorted(ordered, key=to_json) if isinstance(value, AbstractSet) else ordered
    return plain


def _parts(value: object, plain: dict[str, JsonValue]) -> Iterator[tuple[str, object]]:
    """What each name in the JSON was made of; None where that can't be told."""
    if isinstance(value, Mapping):
        parts = list(cast("Mapping[object, object]", value).values())
        yield from zip(plain, parts if len(parts) == len(plain) else [None] * len(plain), strict=True)
        return
    names = {name: name for name in plain}
    if isinstance(value, BaseModel):
        names |= {_written_as(name, field): name for name, field in type(value).model_fields.items()}
    known = isinstance(value, BaseModel) or dataclasses.is_dataclass(value)
    yield from ((name, getattr(value, names[name], None) if known else None) for name in plain)


def models(annotation: Any, seen: set[Any] | None = None) -> Iterator[type[BaseModel]]:
    """The models of which a type is made, each once, itself included."""
    seen = set() if seen is None else seen
    for part in typing.get_args(annotation):
        yield from models(part, seen)
    if isclass(annotation) and issubclass(annotation, BaseModel) and annotation not in seen:
        seen.add(annotation)
        yield annotation
        for field in annotation.model_fields.values():
            yield from models(field.annotation, seen)


def not_read_back(kind: type[BaseModel], what: str) -> Iterator[str]:
    """What of a request or a result would be lost or refused when its JSON is read, each with what to write instead."""
    by_alias = what == "result" or _is_read_by_alias(kind)
    for model in models(kind):
        config = model.model_config
        if config.get("ser_json_bytes", "utf8") != config.get("val_json_bytes", "utf8"):
            yield (
                f"its {what} has {model.__name__}, whose bytes are written in another way than they are read; give "
                "ser_json_bytes and val_json_bytes one value"
            )
        for name, field in model.model_fields.items():
            path = f"its {what} has {model.__name__}.{name}, which"
            if any(map(_has_parts, _keys(field.annotation))):
                yield (
                    f"{path} has keys of several parts, and a key is one text in JSON; write a list of models, or join "
                    "the parts to a text"
                )
            if field.exclude:
                yield (
                    f"{path} is left out of JSON, so that neither the activity nor the undo would get it; take "
                    "exclude=True away"
                )
            elif by_alias and _written_as(name, field) not in _read_as(model, name, field):
                yield (
                    f"{path} is written as {_written_as(name, field)!r} and is not read by that name; write alias=... "
                    "for both, instead of serialization_alias or validation_alias"
                )


def _keys(annotation: Any) -> Iterator[Any]:
    """The types of the keys of each mapping in a type."""
    origin, parts = typing.get_origin(annotation), typing.get_args(annotation)
    if parts and isclass(origin) and issubclass(origin, Mapping):
        yield parts[0]
    for part in parts:
        yield from _keys(part)


def _has_parts(key: Any) -> bool:
    kind = typing.get_origin(key) or key
    return isclass(kind) and (
        issubclass(kind, tuple | AbstractSet | BaseModel) or dataclasses.is_dataclass(kind)
    )


@functools.cache
def _is_read_by_alias(kind: type[BaseModel]) -> bool:
    """Whether some field is not read by its own name; all others keep the names under which they were written."""
    return any(
        name not in _read_as(model, name, field)
        for model in models(kind)
        for name, field in model.model_fields.items()
    )


def _written_as(name: str, field: FieldInfo) -> str:
    return field.serialization_alias or field.alias or name


def _read_as(model: type[BaseModel], name: str, field: FieldInfo) -> set[str]:
    alias = field.validation_alias or field.alias
    if alias is None:
        return {name}
    config = model.model_config
    by_name = config.get("populate_by_name") or config.get("validate_by_name")
    choices = alias.choices if isinstance(alias, AliasChoices) else [alias]
    return {each for each in choices if isinstance(each, str)} | ({name} if by_name else set())
