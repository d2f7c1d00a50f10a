"""Reads what a person typed: accepts other spellings of a value, and quotes the typed text in errors.

This is separate from the models and from `validate_new_input`, because workflows run those. A call that they rejected
in a workflow's history must be rejected again on replay, so a workflow uses this module only behind a patch.
"""

from collections.abc import Callable, Collection
from typing import Any, TypeAlias, cast

from pydantic import BaseModel, JsonValue, ValidationError
from pydantic_core import ErrorDetails

from rescind._core.contract._models import NEW
from rescind._durations import parse_duration
from rescind.parsing import _spellings
from rescind.parsing._activity_arguments import find_suspect_arguments, list_declared_errors, locate_error
from rescind.parsing._document import Document
from rescind.parsing._error_messages import (
    TYPED_KEY,
    explain_validation_error,
    find_field_names,
    find_schemas_at,
    format_input_value,
)
from rescind.parsing._source_map import ValuePath
from rescind.parsing._validate_input import validate_new_input

_MAX_PASSES = 3
"""A conversion can reveal another error, such as a date in the object that has just been put in a list."""

_PROBE = 0.123456789

AmountReader: TypeAlias = Callable[[str, JsonValue], tuple[int, str] | None]
"""Returns the minor units and the currency that a text names, given the value of the `currency` field."""


class AmountError(ValueError):
    """An amount is not an integer. Only its validator knows the smallest unit, so the error supplies the reader."""

    def __init__(self, message: str, read: AmountReader) -> None:
        super().__init__(message)
        self.read = read


class TypedInput:
    """One input, with the original of each value that was converted. A path starts at the input's root.

    Args:
        document: The input with its source text, if that is known.
        allow_exemptions: Asked before a count, an ID or a rate is accepted although it looks like an amount.

    Attributes:
        decimals: Each decimal that was read as an integer, with that integer if its field has no small maximum.
    """

    def __init__(
        self, document: Document | None = None, allow_exemptions: Callable[[], bool] = lambda: True
    ) -> None:
        self._document = document
        self._allow_exemptions = allow_exemptions
        self._originals: dict[ValuePath, JsonValue] = {}
        self._reasons: dict[ValuePath, str] = {}
        self.decimals: dict[ValuePath, int | None] = {}

    def validate[ModelT: BaseModel](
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
            earlier = value
            value = _copy_tree(value)
            suspects = find_suspect_arguments(model, value)
            for index, error in enumerate(add_model_errors(model, value, suspects)):
                # No member of a union takes a suspect as it is, so the labels of the members can be skipped.
                location = locate_error(value, error)[0] if index < len(suspects) else error["loc"]
                if (parent := _find_parent(value, {**error, "loc": location})) is not None:
                    self._convert(model, value, parent, error, (*path, *location), durations=durations)
            if repr(value) == repr(earlier):  # 1.0 equals 1
                break
        return value

    def find_refused_arguments(
        self, model: type[BaseModel], value: JsonValue, path: ValuePath = ()
    ) -> list[ErrorDetails]:
        """Return the errors in an activity's arguments that its request model does not find.

        A value that `respell_scalar` reads as an integer, such as `nights: 2.0`, is no error even if it stays
        unconverted, because the activity receives that integer. The same holds for an amount of "4200".
        """
        return [
            error
            for error in find_suspect_arguments(model, value)
            if not (
                error["type"] == "int_type"
                or (_is_amount_error(error) and str(error["input"]).lstrip("-").isdigit())
            )
            or type(self._respell_scalar(model, error, (*path, *locate_error(value, error)[0]))) is not int
        ]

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

    def _respell_scalar(self, model: type[BaseModel], error: ErrorDetails, path: ValuePath) -> JsonValue:
        value = error["input"]
        location = error["loc"]
        schemas = find_schemas_at(model, location)
        if error["type"] == "int_type":  # the schema omits some fields, such as one given by its second alias
            schemas.append({"type": "integer"})
        name = next((part for part in reversed(path) if isinstance(part, str)), "")
        typed = self._find_text(value, path) or str(value)
        has_currency = _has_currency(model, error, path[-1])
        may_be_amount = _spellings.suggests_amount(name, schemas, has_currency=has_currency)
        result = _spellings.respell_scalar(value, typed, schemas, may_be_amount=may_be_amount)
        is_exempt = type(value) is float and _spellings.is_count_or_id(name)
        if type(result) is not int and is_exempt:
            count = _spellings.respell_scalar(value, typed, schemas, may_be_amount=False)
            if type(count) is int and self._allow_exemptions():
                result = count
        if type(result) is int and "." in str(value):
            self.decimals[path] = None if _spellings.has_small_maximum(schemas) else result
        return result

    def _convert(
        self,
        model: type[BaseModel],
        root: JsonValue,
        parent: Any,
        error: ErrorDetails,
        path: ValuePath,
        *,
        durations: Collection[str],
    ) -> None:
        key = path[-1]
        value = error["input"]
        location = error["loc"]
        cause = error.get("ctx", {}).get("error")
        schemas = find_schemas_at(model, location)
        try:
            if isinstance(cause, AmountError):
                if _has_currency(model, error, key) and (
                    money := cause.read(str(value), parent.get("currency"))
                ):
                    if not parent.get("currency"):
                        owner = _get_parent_location(error, key)
                        _fill_currency(
                            model, root, parent, owner, money[1], allow_exemptions=self._allow_exemptions
                        )
                    parent[key] = money[0]
            elif error["type"] in ("list_type", "set_type", "frozen_set_type", "tuple_type"):
                parent[key] = _spellings.respell_list(value, find_schemas_at(model, (*location, 0)))
            elif key in durations and isinstance(value, str) and not value.strip()[-1:].isdigit():
                duration = parse_duration(value)
                parent[key] = value if duration is None else duration.total_seconds()
            elif error["type"] in ("int_type", "int_from_float", "float_type", "bool_type"):
                parent[key] = self._respell_scalar(model, error, path)
            elif isinstance(value, str):
                parent[key] = _spellings.respell_text(value, schemas)
        except ValueError as reason:
            self._reasons[path] = str(reason)
        if not isinstance(parent[key], list):
            self._originals.setdefault(path, value)


def explain_refused_arguments(
    model: type[BaseModel],
    value: JsonValue,
    allow_exemptions: Callable[[], bool] = lambda: True,
    text: str = "",
) -> str:
    """Describe the values that an activity would misread, or return an empty string. The core calls this by name.

    `text` is the value's JSON as a model wrote it, if that is known.
    """
    typed = TypedInput(Document(value, text, is_json=True) if text else None, allow_exemptions)
    return "; ".join(
        explain_validation_error(model, error).about(".".join(map(str, error["loc"])))
        for error in typed.find_refused_arguments(model, value)[:10]
    )


def add_model_errors(
    model: type[BaseModel], value: JsonValue, errors: list[ErrorDetails]
) -> list[ErrorDetails]:
    """Return the errors, followed by those that `validate_new_input` finds in other places."""
    try:
        validate_new_input(model, value)
    except ValidationError as error:
        paths = {locate_error(value, each)[0] for each in errors}
        return errors + [
            each for each in error.errors(include_url=False) if locate_error(value, each)[0] not in paths
        ]
    return errors


def _is_amount_error(error: ErrorDetails) -> bool:
    return isinstance(error.get("ctx", {}).get("error"), AmountError)


def _get_parent_location(error: ErrorDetails, key: str | int) -> ValuePath:
    """Return the location before `key`, which the label of a union's member may follow."""
    return error["loc"][: max(index for index, name in enumerate(error["loc"]) if name == key)]


def _has_currency(model: type[BaseModel], error: ErrorDetails, key: str | int) -> bool:
    return isinstance(key, str) and "currency" in find_field_names(model, _get_parent_location(error, key))


def _fill_currency(
    model: type[BaseModel],
    root: JsonValue,
    parent: Any,
    location: ValuePath,
    code: str,
    *,
    allow_exemptions: Callable[[], bool],
) -> None:
    """Set the omitted `currency` field of `parent` to an amount's currency, in the case that the field expects.

    Raises:
        ValueError: Another amount relies on the field's default, as in `amount: 4200, fee: 1.00 USD`.
    """
    root, location = _isolate(model, root, location)
    field = (*location, "currency")
    schemas = find_schemas_at(model, field)
    is_default = any(str(schema.get("default")).lower() == code for schema in schemas)
    is_required = any("currency" in schema.get("required", ()) for schema in find_schemas_at(model, location))
    changes_default = not (is_default or is_required)
    if changes_default and (other := _find_bare_amount(model, root, parent, location, allow_exemptions)):
        raise ValueError(
            f"{code.upper()} would also become the currency of {other}. State the currency in the field `currency`"
        )
    parent["currency"] = code
    samples = (each for schema in schemas for each in (schema.get("default"), *schema.get("examples", ())))
    if str(next(filter(None, samples), "")).isupper() or any(
        error["loc"][: len(field)] == field for error in list_declared_errors(model, root, context=NEW)
    ):
        parent["currency"] = code.upper()


def _isolate(
    model: type[BaseModel], value: Any, location: ValuePath, depth: int = 0
) -> tuple[Any, ValuePath]:
    """Return the input without the other items of its lists and maps, and the new location of the same object.

    Each amount's currency needs a validation, which would otherwise read all lines of an invoice once for each line.
    """
    if depth == len(location):
        return value, location
    name = location[depth]
    outer = location[:depth]
    if isinstance(value, list) and isinstance(name, int):
        item, location = _isolate(model, value[name], location, depth + 1)
        if any("prefixItems" in schema for schema in find_schemas_at(model, outer)):
            return [*value[:name], item, *value[name + 1 :]], location
        return [item], (*outer, 0, *location[depth + 1 :])
    if isinstance(value, dict) and name in value:
        item, location = _isolate(model, value[name], location, depth + 1)
        fields = cast("dict[str | int, Any]", value)
        names = (key for key in sorted(find_field_names(model, outer)) if key in fields)
        kept: dict[str | int, Any] = {key: [] if type(fields[key]) is list else fields[key] for key in names}
        return kept | {name: item}, location
    return _isolate(model, value, location, depth + 1)  # the label of a union's member


def _find_bare_amount(
    model: type[BaseModel],
    root: JsonValue,
    parent: Any,
    location: ValuePath,
    allow_exemptions: Callable[[], bool],
) -> str | None:
    """Return the name of an amount in or below `parent` that has no currency of its own, and is not zero.

    An amount has a name that ends in a word for money, or declares `WHOLE`. Only a validator knows the latter, so each
    number and reference is replaced with a fraction, which that validator rejects.
    """
    named: list[str] = []

    def is_named_amount(value: object, path: ValuePath) -> bool:
        name = str(path[-1])
        if not _spellings.MONEY_NAME.fullmatch(name.rpartition("_")[2].removesuffix("s")):
            return False
        is_rate = _spellings.is_rate(name, value, find_schemas_at(model, path))
        is_exempt = is_rate or _spellings.is_count_or_id(name)
        return not (is_exempt and allow_exemptions())

    def probe(value: Any, path: ValuePath) -> Any:
        if isinstance(value, list):
            return [probe(item, (*path, index)) for index, item in enumerate(cast("list[object]", value))]
        if not isinstance(value, dict) or "$ref" in value or "$literal" in value:
            if not value or not (
                isinstance(value, dict) or str(value).lstrip("-").replace(".", "", 1).isdigit()
            ):
                return cast("Any", value)
            if is_named_amount(cast("object", value), path):
                named.append(".".join(map(str, path[len(location) :])))
            return _PROBE
        fields = {
            key: each
            for schema in find_schemas_at(model, path)
            for key, each in schema.get("properties", {}).items()
        }
        given = {key: each["default"] for key, each in fields.items() if each.get("default")} | cast(
            "Any", value
        )
        return (
            given
            if path != location and "currency" in fields
            else {key: probe(item, (*path, key)) for key, item in given.items()}
        )

    probed = probe(parent, location)
    names = (
        ".".join(map(str, error["loc"][len(location) :]))
        for error in list_declared_errors(model, _copy_tree(root, (parent, probed)), context=NEW)
        if _is_amount_error(error) and error["input"] == _PROBE
    )
    return named[0] if named else next(names, None)


def _copy_tree(value: JsonValue, swap: tuple[JsonValue, JsonValue] = (None, None)) -> JsonValue:
    """Unlike `deepcopy`, separate the places that a YAML alias joins, because their fields can differ in type.

    The copy has the second object of `swap` in place of the first.
    """
    if isinstance(value, dict):
        return swap[1] if value is swap[0] else {key: _copy_tree(item, swap) for key, item in value.items()}
    return [_copy_tree(item, swap) for item in value] if isinstance(value, list) else value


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
