"""Reads what a person typed: accepts other spellings of a value, and quotes the typed text in errors.

This is separate from the models and from `validate_new_input`, because workflows run those. A call that they rejected
in a workflow's history must be rejected again on replay.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any, TypeAlias

from pydantic import BaseModel, JsonValue, ValidationError
from pydantic_core import ErrorDetails

from rescind.parsing import _spellings
from rescind.parsing._document import Document
from rescind.parsing._error_messages import TYPED_KEY, find_field_names, find_schemas_at, format_input_value
from rescind.parsing._source_map import ValuePath
from rescind.parsing._validate_input import ModelT, validate_new_input

_MAX_PASSES = 3
"""A conversion can reveal another error, such as a date in the object that has just been put in a list."""

AmountReader: TypeAlias = Callable[[str, JsonValue], tuple[int, str] | None]
"""Returns the minor units and the currency that a text names, given the value of the `currency` field."""


class AmountError(ValueError):
    """An amount is not an integer. Only its validator knows the smallest unit, so the error supplies the reader."""

    def __init__(self, message: str, read: AmountReader) -> None:
        super().__init__(message)
        self.read = read


class TypedInput:
    """One input, with the original of each value that was converted. A path starts at the input's root."""

    def __init__(self, document: Document | None = None) -> None:
        self._document = document
        self._originals: dict[ValuePath, JsonValue] = {}
        self._reasons: dict[ValuePath, str] = {}

    def validate(
        self, model: type[ModelT], value: JsonValue, path: ValuePath = (), durations: Collection[str] = ()
    ) -> ModelT:
        """Like `validate_new_input`, but accept other spellings."""
        try:
            return validate_new_input(model, value)
        except ValidationError:
            return validate_new_input(model, self.normalize(model, value, path, durations))

    def normalize(
        self, model: type[BaseModel], value: JsonValue, path: ValuePath, durations: Collection[str] = ()
    ) -> JsonValue:
        """Return a copy in which the values that the model rejects have their standard spelling, if they have one.

        `durations` names the fields that hold seconds.
        """
        for _ in range(_MAX_PASSES):
            earlier, value = value, _copy_tree(value)
            try:
                validate_new_input(model, value)
            except ValidationError as error:
                for detail in error.errors(include_url=False):
                    self._convert(model, value, detail, (*path, *detail["loc"]), durations)
            if repr(value) == repr(earlier):  # 1.0 equals 1
                break
        return value

    def quote(self, error: ErrorDetails, path: ValuePath) -> ErrorDetails:
        """Return the error about the value at `path`, with that value as it was typed."""
        if path in self._reasons:
            return {**error, "type": "value_error", "msg": self._reasons[path]}
        value = self._originals.get(path, error["input"])
        typed = self._find_text(value, path)
        if typed is None:
            return error
        shown = format_input_value(value) if isinstance(value, str) else typed
        message = error["msg"]
        if error["type"] == "value_error":
            message = message.replace(str(error["input"]), typed, 1)
        return {**error, "msg": message, "ctx": {TYPED_KEY: shown}}

    def _find_text(self, value: object, path: ValuePath) -> str | None:
        """Return a scalar's text, which parsing loses: 1234e56 becomes 1.234e+59, and `True` becomes `true`."""
        if isinstance(value, str):
            return value
        is_scalar = not isinstance(value, dict | list)
        text = self._document.places.written.get(path) if self._document and is_scalar else None
        return text if text and not text.startswith(("*", '"', "'")) else None

    def _convert(
        self,
        model: type[BaseModel],
        root: JsonValue,
        error: ErrorDetails,
        path: ValuePath,
        durations: Collection[str],
    ) -> None:
        location = error["loc"]
        if (parent := _find_parent(root, error)) is None:
            return
        key, value = location[-1], error["input"]
        cause, schemas = error.get("ctx", {}).get("error"), find_schemas_at(model, location)
        has_currency = isinstance(key, str) and "currency" in find_field_names(model, location[:-1])
        try:
            if isinstance(cause, AmountError):
                if has_currency and (money := cause.read(str(value), parent.get("currency"))):
                    parent[key], parent["currency"] = money[0], parent.get("currency") or money[1]
            elif error["type"] in ("list_type", "set_type", "frozen_set_type", "tuple_type"):
                parent[key] = _spellings.respell_list(value, find_schemas_at(model, (*location, 0)))
            elif key in durations and isinstance(value, str) and not value.strip()[-1:].isdigit():
                parent[key] = _spellings.respell_duration(value)
            elif error["type"] in ("int_type", "int_from_float", "float_type", "bool_type"):
                name = next((part for part in reversed(location) if isinstance(part, str)), "")
                typed = self._find_text(value, path) or str(value)
                parent[key] = _spellings.respell_scalar(
                    value, typed, name, schemas, has_currency=has_currency
                )
            elif isinstance(value, str):
                parent[key] = _spellings.respell_text(value, schemas)
        except ValueError as reason:
            self._reasons[path] = str(reason)
        if not isinstance(parent[key], list):
            self._originals.setdefault(path, value)


def _copy_tree(value: JsonValue) -> JsonValue:
    """Unlike `deepcopy`, separate the places that a YAML alias joins, because their fields can differ in type."""
    if isinstance(value, dict):
        return {key: _copy_tree(item) for key, item in value.items()}
    return [_copy_tree(item) for item in value] if isinstance(value, list) else value


def _find_parent(root: JsonValue, error: ErrorDetails) -> Any:
    """Return the object or list that holds the rejected value.

    Return None for a value in a union, which another member may take as it is, or in a plan's `$` expression.
    """
    parent: JsonValue = None
    value = root
    for name in error["loc"]:
        parent = value
        if isinstance(value, dict) and name in value and not str(name).startswith("$"):
            value = value[str(name)]
        elif isinstance(value, list) and isinstance(name, int) and name < len(value):
            value = value[name]
        else:
            return None
    return parent if value == error["input"] else None
