"""Parses values that an earlier release of the application stored, whose models may have lost fields since."""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from typing import TypeAlias, TypeVar

from pydantic import BaseModel, JsonValue, ValidationError
from pydantic_core import to_json

from rescind.contract._sensitive import track_secrets

ModelT = TypeVar("ModelT", bound=BaseModel)

_Problem: TypeAlias = tuple[tuple[int | str, ...], str]
"""The location and type of a Pydantic error."""

_UNKNOWN_FIELD_ERRORS = ("extra_forbidden", "unexpected_keyword_argument")


def parse_stored_model(model: type[ModelT], value: JsonValue) -> ModelT:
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
    """Return the value without its unknown fields. Raise LookupError if it has any other problem."""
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
    if isinstance(value, list) and all(isinstance(index, int) for index in groups):
        return [_prune(item, groups.get(index, [])) for index, item in enumerate(value)]
    if not isinstance(value, dict) or not groups.keys() <= value.keys():
        raise LookupError
    return {
        name: _prune(member, groups.get(name, []))
        for name, member in value.items()
        if not any(((), kind) in groups.get(name, []) for kind in _UNKNOWN_FIELD_ERRORS)
    }
