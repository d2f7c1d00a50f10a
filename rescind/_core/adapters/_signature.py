"""Maps the arguments and result of an existing activity to a tool's request and result.

A request has one field for each parameter, and a result has the field `value`. The fields hold the JSON of
`_encoding.py`, and not the application's objects. Histories and the ledger store them, so their names must not change.
"""

import functools
import inspect
import typing
import warnings
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Annotated, Any, cast

from pydantic import (
    BaseModel,
    GetCoreSchemaHandler,
    GetJsonSchemaHandler,
    JsonValue,
    PydanticUserError,
    SerializerFunctionWrapHandler,
    TypeAdapter,
    create_model,
    model_serializer,
    model_validator,
)
from pydantic_core import CoreSchema, to_json
from pydantic_core.core_schema import no_info_plain_validator_function
from temporalio import activity
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.converter import PayloadConverter, value_to_type

from rescind._core.adapters import _marks
from rescind._core.adapters._declared_types import to_checkable_type
from rescind._core.adapters._encoding import (
    decode_value,
    encode_value,
    get_payload_converter,
    get_wrapped_payload,
    is_snapshot,
    unwrap_value,
    wrap_payload,
)
from rescind._core.adapters._functions import AnyFunction, get_call_target, get_function_name
from rescind._core.contract._errors import ToolRefused
from rescind._core.contract._models import Request, Result
from rescind._core.contract._sensitive import DeclaredAs

_NO_DEFAULT: Any = inspect.Parameter.empty


class _DecodableAs:
    """Annotates a field whose JSON value must be convertible to `hint`, an activity's parameter or return type.

    `declared` is the same type with its `Annotated` rules, which no converter sees.
    """

    def __init__(self, hint: Any, declared: Any = Any) -> None:
        self.hint = hint
        self.declared = declared
        self.adapter: TypeAdapter[Any] | None = None
        # Only the application's converter may know the type.
        with suppress(Exception), warnings.catch_warnings(action="ignore"):
            self.adapter = TypeAdapter(hint)

    def __get_pydantic_core_schema__(self, _: Any, __: GetCoreSchemaHandler) -> CoreSchema:
        """Reject plan arguments that the activity could not decode."""
        return no_info_plain_validator_function(self._validate_value)

    def __get_pydantic_json_schema__(self, _: CoreSchema, handler: GetJsonSchemaHandler) -> dict[str, Any]:
        """Return the JSON schema shown to planners."""
        try:
            return handler(TypeAdapter(self.hint).core_schema)
        except Exception:  # noqa: BLE001  (a type without a schema accepts any value)
            return {}

    def _validate_value(self, value: object) -> object:
        """Return the value unchanged, or raise `ValueError` if the activity could not decode it."""
        if value is None or self.hint is Any:
            return value
        if is_snapshot(value) or get_wrapped_payload(value) is not None:  # not JSON of the annotated type
            return value
        # Any one check suffices, and only Pydantic's does not walk the value in Python.
        with suppress(Exception):
            if self.adapter:
                self.adapter.validate_json(to_json(value))
                return value
        with suppress(Exception):
            value_to_type(self.hint, value)
            return value
        with suppress(Exception):
            decode_value(cast("JsonValue", value), self.hint, get_payload_converter())
            return value
        # Every check has failed. Pydantic's is repeated for its error, which names the invalid field.
        try:
            TypeAdapter(self.hint).validate_json(to_json(value))
        except PydanticUserError:  # only the application's converter knows this type
            if activity.in_activity():
                raise ValueError(f"the payload converter cannot read this value as {self.hint}") from None
        return value


@dataclass(frozen=True)
class ActivityParameter:
    """A parameter of an activity, with its type and its default or `_NO_DEFAULT`. `*args` is variadic."""

    name: str
    kind: Any
    default: Any
    is_variadic: bool = False

    @property
    def is_required(self) -> bool:
        """Whether every call must pass it."""
        return self.default is _NO_DEFAULT

    @property
    def field(self) -> str:
        """The name of the request's field. Pydantic reserves some names."""
        is_reserved = self.name.startswith("_") or self.name == "Config"
        is_member = self.name.startswith("model_") and self.name in dir(Request)
        return f"arg_{self.name}" if is_reserved or is_member else self.name


class AdaptedSignature:
    """The parameters and return type of a function, method or callable class.

    With `has_state`, the result also holds the digests of the state before and after the call.

    Raises:
        ToolRefused: The function requires an argument that cannot be passed by position.
    """

    def __init__(self, function: AnyFunction, activity_name: str, *, has_state: bool = False) -> None:
        self._activity_name = activity_name
        self._has_state = has_state
        target = get_call_target(function)
        hints = typing.get_type_hints(getattr(target, "func", target))
        self._annotations = typing.get_type_hints(getattr(target, "func", target), include_extras=True)
        self._declared_types = _marks.DECLARED_TYPES.get(target, self._annotations)
        declared = list(inspect.signature(target).parameters.values())
        if declared and not inspect.ismethod(target) and declared[0].name == "self":
            del declared[0]
        if any(item.kind is item.KEYWORD_ONLY and item.default is _NO_DEFAULT for item in declared):
            problem = f"{get_function_name(function)} requires a keyword-only argument; make it positional"
            raise ToolRefused(activity_name, [problem])
        self.returns: Any = hints.get("return", Any)
        self.parameters = {
            item.name: ActivityParameter(item.name, Any, (), is_variadic=True)
            if item.kind is item.VAR_POSITIONAL
            else ActivityParameter(item.name, hints.get(item.name, Any), item.default)
            for item in declared
            if item.kind not in (item.KEYWORD_ONLY, item.VAR_KEYWORD)
        }

    @functools.cached_property
    def request_type(self) -> Any:
        """The model with one field for each parameter."""
        # The worker's converter is not known yet. Temporal's default one cannot read a plain `Enum` or a `Decimal`.
        defaults = self.encode_defaults(pydantic_data_converter.payload_converter)
        defaults |= self.encode_defaults(PayloadConverter.default)
        name = self._activity_name
        fields: dict[str, Any] = {
            item.field: (
                self._annotate(item.name, list[Any] if item.is_variadic else item.kind),
                ... if item.default is _NO_DEFAULT else defaults.get(item.field),
            )
            for item in self.parameters.values()
        }
        with warnings.catch_warnings(action="ignore", category=UserWarning):  # for names such as `schema`
            return create_model(name, __base__=_Arguments, __doc__=f"The arguments of {name}.", **fields)

    @functools.cached_property
    def result_type(self) -> Any:
        """The model whose field `value` is the return value."""
        value: Any = (self._annotate("return", self.returns), None)
        name = self._activity_name
        base = _ResultWithState if self._has_state else _Result
        return create_model(f"{name}_result", __base__=base, __doc__=f"The result of {name}.", value=value)

    def _annotate(self, name: str, kind: Any) -> Any:
        """Return the annotation of a field that holds a parameter's JSON, or the result's if `name` is "return"."""
        is_variadic = name in self.parameters and self.parameters[name].is_variadic
        declared = kind if is_variadic else self._declared_types.get(name, kind)
        return Annotated[Any, _DecodableAs(kind, declared), DeclaredAs(self._annotations.get(name))]

    def encode_arguments(self, args: Sequence[Any], converter: PayloadConverter) -> dict[str, Any] | None:
        """Return the request fields of a call, or None if it has too many arguments."""
        values: list[JsonValue] = [encode_value(arg, converter) for arg in args]
        fields: dict[str, Any] = {}
        for position, item in enumerate(list(self.parameters.values())[: len(values)]):
            if item.is_variadic:
                return fields | {item.field: values[position:]}
            fields[item.field] = values[position]
        return fields if len(fields) == len(values) else None

    def encode_defaults(self, converter: PayloadConverter) -> dict[str, JsonValue]:
        """Return the defaults by field, except those that cannot be read back, such as a sentinel or a client."""
        defaults: dict[str, JsonValue] = {}
        for item in self.parameters.values():
            if item.default is not _NO_DEFAULT:
                with suppress(Exception):
                    value = encode_value(item.default, converter)
                    decode_value(value, item.kind, converter)
                    defaults[item.field] = value
        return defaults

    def decode_arguments(self, fields: Mapping[str, Any]) -> dict[str, Any]:
        """Return the value of every parameter by name, given the fields that a request sets."""
        converter = get_payload_converter()

        def decode(item: ActivityParameter) -> Any:
            if item.field not in fields:
                return item.default
            if item.is_variadic:
                return tuple(decode_value(value, None, converter) for value in fields[item.field])
            value = decode_value(fields[item.field], item.kind, converter)
            if item.is_required:
                return value
            # A stored default can decode as another type, such as a list for a tuple.
            may_be_default = type(value) is not type(item.default) and isinstance(value, dict | list | str)
            with suppress(Exception):
                if may_be_default and encode_value(item.default, converter) == fields[item.field]:
                    return item.default
            return cast("Any", value)

        return {name: decode(item) for name, item in self.parameters.items()}

    def to_positional(self, fields: Mapping[str, Any]) -> list[Any]:
        """Return the arguments up to the last one that a request sets."""
        items = list(self.parameters.values())
        while items and items[-1].field not in fields:
            items.pop()
        values = self.decode_arguments(fields)
        args = list[Any]()
        for item in items:
            if item.is_variadic:
                args.extend(values[item.name])
            else:
                args.append(values[item.name])
        return args

    def encode_result(self, value: Any) -> Any:
        """Wrap a return value. Like Temporal, accept one that contradicts the annotation."""
        converter = get_payload_converter()
        try:
            return self.result_type(value=encode_value(value, converter))
        except ValueError:
            return self.result_type(value=wrap_payload(converter.to_payload(value)))

    def decode_result(self, value: JsonValue) -> Any:
        """Decode a stored return value, without its type if it contradicts the annotation."""
        with suppress(TypeError, ValueError):
            return decode_value(value, None if is_snapshot(value) else self.returns, get_payload_converter())
        return decode_value(value, None, get_payload_converter())

    to_readable_result = staticmethod(unwrap_value)

    def restore_result(self, value: JsonValue) -> Any:
        """Return a stored return value with its annotated type if that loses nothing, or else as readable JSON."""
        with suppress(Exception):
            typed = self.decode_result(value)
            if encode_value(typed, get_payload_converter()) == value:
                return typed
        return unwrap_value(value)


class _Arguments(Request):
    @model_serializer(mode="wrap")
    def _omit_unset(self, handler: SerializerFunctionWrapHandler) -> dict[str, Any]:
        return {name: value for name, value in handler(self).items() if name in self.model_fields_set}


class _Result(Result):
    @model_validator(mode="before")
    @classmethod
    def _wrap_bare_value(cls, value: object) -> object:
        """Let an operator supply the activity's return value without the wrapper."""
        return value if isinstance(value, cls) or _is_serialized_result(value) else {"value": value}


class _ResultWithState(_Result):
    state_before: str | None = None
    state: str | None = None


def is_wrapped_result(model: type[Result]) -> bool:
    """Return whether a result model has an existing activity's return value in its field `value`."""
    return issubclass(model, _Result)


def get_wrapped_type(model: type[Result]) -> Any:
    """Return the activity's return type, given the model that wraps its values."""
    return get_field_types(model)["value"].hint


def get_field_types(model: type[BaseModel]) -> dict[str, _DecodableAs]:
    """Return the types of the fields that hold an activity's values as JSON."""
    return {
        name: item
        for name, field in model.model_fields.items()
        for item in field.metadata
        if isinstance(item, _DecodableAs)
    }


@functools.lru_cache(maxsize=256)
def build_declared_model(model: type[BaseModel]) -> type[BaseModel] | None:
    """Return an activity's request model with the parameters' `Annotated` rules, or None for any other model."""
    fields: dict[str, Any] = {
        name: (
            Annotated[Any, _DecodableAs(to_checkable_type(kind.declared))],
            model.model_fields[name].default,
        )
        for name, kind in get_field_types(model).items()
    }
    with warnings.catch_warnings(action="ignore", category=UserWarning):  # for names such as `schema`
        return create_model(model.__name__, **fields) if fields else None


def build_value_model(name: str, kind: Any) -> type[BaseModel]:
    """Return a request model with one field, whose JSON can be checked like an activity's argument of this type."""
    fields: dict[str, Any] = {name: (Annotated[Any, _DecodableAs(kind, kind)], ...)}
    return create_model("Request", **fields)


def _is_serialized_result(value: object) -> bool:
    """Return whether a value is the JSON of a `_Result` or a `_ResultWithState`, and not a bare return value."""
    if not isinstance(value, dict):
        return False
    names = set(cast("dict[str, object]", value))
    return names <= {"changed", "value"} or names == {"value", *_ResultWithState.model_fields}


def get_set_fields(request: Request) -> dict[str, Any]:
    """Return the fields that a request sets explicitly."""
    return {name: getattr(request, name) for name in request.model_fields_set}


class CallArguments(SimpleNamespace):
    """The first argument of `undo_args`: `args.order`, `args["order"]` and `args[0]` all work."""

    def __getitem__(self, key: str | int | slice) -> Any:
        return vars(self)[key] if isinstance(key, str) else list(vars(self).values())[key]

    def __len__(self) -> int:
        return len(vars(self))
