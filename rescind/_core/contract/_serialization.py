"""Serializes tool models deterministically, checks that they survive a round trip, and parses stored ones."""

import dataclasses
import functools
import hashlib
import typing
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from inspect import isclass
from typing import Any, TypeAlias, cast

from pydantic import AliasChoices, BaseModel, JsonValue, RootModel, ValidationError
from pydantic.fields import FieldInfo
from pydantic_core import from_json, to_json

from rescind._core.contract._sensitive import resolve_model, track_secrets

_Problem: TypeAlias = tuple[tuple[int | str, ...], str]
"""The location and type of a Pydantic error."""

_UNKNOWN_FIELD_ERRORS = ("extra_forbidden", "unexpected_keyword_argument")


def dump_request(request: BaseModel) -> JsonValue:
    """Serialize a request to a JSON value that is identical in every process.

    `request_digest` hashes this value, so it must also stay the same from one release to the next.

    Raises:
        ValueError: A value is not JSON-serializable, such as a lone surrogate or bytes that are not UTF-8.
    """
    by_alias = True if _requires_aliases(type(request)) else None
    data: JsonValue = request.model_dump(mode="json", round_trip=True, by_alias=by_alias)
    return _sort_serialized_sets(request, data)


def has_only_finite_numbers(data: JsonValue) -> bool:
    """Return whether the value is free of NaN and infinity, which JSON cannot represent."""
    return bool(from_json(to_json(data, inf_nan_mode="null")) == data)


def strip_computed_fields(model_type: type[BaseModel], data: JsonValue) -> JsonValue:
    """Remove computed fields, which an old stored result may include."""
    computed = _find_computed_field_names(model_type)
    return _strip_keys(computed, data) if computed else data


@functools.cache
def _find_computed_field_names(model_type: type[BaseModel]) -> frozenset[str]:
    """Return the names that are computed in some nested model and a regular field in none."""
    computed = {name for model in _iter_nested_models(model_type) for name in model.model_computed_fields}
    declared = {name for model in _iter_nested_models(model_type) for name in model.model_fields}
    return frozenset(computed - declared)


def _strip_keys(names: frozenset[str], data: JsonValue) -> JsonValue:
    if isinstance(data, dict):
        return {name: _strip_keys(names, value) for name, value in data.items() if name not in names}
    return [_strip_keys(names, item) for item in data] if isinstance(data, list) else data


def _sort_serialized_sets(value: object, data: JsonValue) -> JsonValue:
    """Sort the lists in `data` that came from sets in `value`, because set order differs between processes."""
    if type(data) not in (dict, list):
        return data
    # A set never equals a list, so a value that equals its JSON has none. A custom type may refuse the comparison.
    with suppress(Exception):
        if type(value) is type(data) and value == data:
            return data
    if isinstance(value, RootModel):
        return _sort_serialized_sets(cast("RootModel[object]", value).root, data)
    if isinstance(data, dict):
        return {
            name: _sort_serialized_sets(member, data[name])
            for name, member in _pair_keys_with_originals(value, data)
        }
    if isinstance(data, list) and isinstance(value, AbstractSet | Sequence):
        members = cast("AbstractSet[object] | Sequence[object]", value)
        if len(members) == len(data):
            ordered = [
                _sort_serialized_sets(member, item) for member, item in zip(members, data, strict=True)
            ]
            return sorted(ordered, key=to_json) if isinstance(value, AbstractSet) else ordered
    return data


def _pair_keys_with_originals(value: object, data: dict[str, JsonValue]) -> Iterator[tuple[str, object]]:
    """Yield each JSON key with the Python value it came from, or None if that is unknown."""
    if isinstance(value, Mapping):
        # Serialization may turn the keys into strings, so the members are paired by position.
        members = list(cast("Mapping[object, object]", value).values())
        if len(members) != len(data):
            members = [None] * len(data)
        yield from zip(data, members, strict=True)
        return
    names = {name: name for name in data}
    if isinstance(value, BaseModel):
        names |= {_get_serialized_name(name, field): name for name, field in type(value).model_fields.items()}
    has_fields = isinstance(value, BaseModel) or dataclasses.is_dataclass(value)
    yield from ((name, getattr(value, names[name], None) if has_fields else None) for name in data)


def _iter_nested_models(annotation: Any, seen: set[Any] | None = None) -> Iterator[type[BaseModel]]:
    """Yield each Pydantic model in a type once, including the type itself."""
    seen = set() if seen is None else seen
    for argument in typing.get_args(annotation):
        yield from _iter_nested_models(argument, seen)
    if isclass(annotation) and issubclass(annotation, BaseModel) and annotation not in seen:
        seen.add(annotation)
        resolve_model(annotation)
        yield annotation
        for field in annotation.model_fields.values():
            yield from _iter_nested_models(field.annotation, seen)


def find_round_trip_problems(model_type: type[BaseModel], role: str) -> Iterator[str]:
    """Describe each field of a request or result that would be lost or rejected on deserialization."""
    by_alias = role == "result" or _requires_aliases(model_type)
    for model in _iter_nested_models(model_type):
        config = model.model_config
        if config.get("ser_json_bytes", "utf8") != config.get("val_json_bytes", "utf8"):
            yield (
                f"the {role} model {model.__name__} encodes and decodes bytes differently; set ser_json_bytes and "
                "val_json_bytes to the same value"
            )
        for name, field in model.model_fields.items():
            path = f"the {role} field {model.__name__}.{name}"
            if any(map(_is_composite_key, _iter_mapping_key_types(field.annotation))):
                yield f"{path} has composite keys, but JSON keys are strings; use string keys or a list of models"
            if field.exclude:
                yield f"{path} is excluded from JSON, so the activities would not receive it; remove exclude=True"
            elif by_alias and _get_serialized_name(name, field) not in _get_accepted_names(
                model, name, field
            ):
                yield (
                    f"{path} is serialized as {_get_serialized_name(name, field)!r} but not accepted under that name; "
                    "use alias=... instead of serialization_alias or validation_alias"
                )


def _iter_mapping_key_types(annotation: Any) -> Iterator[Any]:
    origin = typing.get_origin(annotation)
    arguments = typing.get_args(annotation)
    if arguments and isclass(origin) and issubclass(origin, Mapping):
        yield arguments[0]
    for argument in arguments:
        yield from _iter_mapping_key_types(argument)


def _is_composite_key(key: Any) -> bool:
    key_type = typing.get_origin(key) or key
    return isclass(key_type) and (
        issubclass(key_type, tuple | AbstractSet | BaseModel) or dataclasses.is_dataclass(key_type)
    )


@functools.cache
def _requires_aliases(model_type: type[BaseModel]) -> bool:
    """Return whether any field is accepted only by alias. Other models keep their stored field names."""
    return any(
        name not in _get_accepted_names(model, name, field)
        for model in _iter_nested_models(model_type)
        for name, field in model.model_fields.items()
    )


def _get_serialized_name(name: str, field: FieldInfo) -> str:
    return field.serialization_alias or field.alias or name


def _get_accepted_names(model: type[BaseModel], name: str, field: FieldInfo) -> set[str]:
    alias = field.validation_alias or field.alias
    if alias is None:
        return {name}
    config = model.model_config
    by_name = config.get("populate_by_name") or config.get("validate_by_name")
    choices = alias.choices if isinstance(alias, AliasChoices) else [alias]
    return {item for item in choices if isinstance(item, str)} | ({name} if by_name else set())


def parse_stored_model[ModelT: BaseModel](model: type[ModelT], value: JsonValue) -> ModelT:
    """Validate a stored value, ignoring fields at any depth that the model no longer has.

    Raises:
        pydantic.ValidationError: The value is invalid for another reason.
    """
    track_secrets(model, value)
    try:
        return model.model_validate_json(to_json(value))
    except ValidationError as error:
        try:
            pruned = _prune(value, [(detail["loc"], detail["type"]) for detail in error.errors()])
        except LookupError:
            raise error from None
    return model.model_validate_json(to_json(pruned))


def _prune(value: JsonValue, problems: list[_Problem]) -> JsonValue:
    """Return the value without its unknown fields. Raise LookupError if it has any other problem.

    The problems' locations are relative to `value`. Their first item is either a key or an index of `value`, or the
    label that Pydantic gives to a member of a union. Keys are tried first, and then the members with fewest problems.
    """
    groups: dict[int | str, list[_Problem]] = defaultdict(list)
    for location, kind in problems:
        if not location:
            raise LookupError(kind)
        groups[location[0]].append((location[1:], kind))
    if not groups:
        return value
    with suppress(LookupError):
        return _prune_members(value, groups)
    for alternative in sorted(groups.values(), key=len):  # the locations name the members of a union
        with suppress(LookupError):
            return _prune(value, alternative)
    raise LookupError


def _prune_members(value: JsonValue, groups: dict[int | str, list[_Problem]]) -> JsonValue:
    """Prune each member of a list or dict, given the problems by index or key. Raise LookupError for another key."""
    if isinstance(value, list) and all(isinstance(index, int) for index in groups):
        return [_prune(item, groups.get(index, [])) for index, item in enumerate(value)]
    if not isinstance(value, dict) or not groups.keys() <= value.keys():
        raise LookupError
    return {
        name: _prune(member, groups.get(name, []))
        for name, member in value.items()
        if not _is_unknown_field(groups.get(name, []))
    }


def _is_unknown_field(problems: list[_Problem]) -> bool:
    """Return whether the field itself is unknown, as opposed to one inside it."""
    return any(not location and kind in _UNKNOWN_FIELD_ERRORS for location, kind in problems)


def request_digest(tool: str, request: JsonValue) -> str:
    """Hash a tool's name with a request, so that a key cannot be used for another request.

    Digests are stored, so this must not change.
    """
    return hashlib.sha256(to_json([tool, request])).hexdigest()
