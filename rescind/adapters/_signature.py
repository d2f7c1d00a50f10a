"""Maps the arguments and result of an existing activity to a tool's request and result."""

from __future__ import annotations

import functools
import inspect
import sys
import typing
import warnings
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, Any, cast

from pydantic import JsonValue, SerializerFunctionWrapHandler, create_model, model_serializer, model_validator
from temporalio.converter import PayloadConverter

from rescind._temporal_compat import get_activity_definition
from rescind.adapters._value_encoding import (
    DecodableAs,
    decode_value,
    encode_value,
    get_payload_converter,
    wrap_payload,
)
from rescind.contract._errors import ToolRefused
from rescind.contract._models import Request, Result
from rescind.contract._sensitive import DeclaredAs

AnyFunction = Callable[..., Any]

NO_DEFAULT: Any = inspect.Parameter.empty


@dataclass(frozen=True)
class ActivityParameter:
    """A parameter of an activity, with its type and its default or `NO_DEFAULT`. `*args` is variadic."""

    name: str
    kind: Any
    default: Any
    is_variadic: bool = False

    @property
    def field(self) -> str:
        """The name of the request's field. Pydantic reserves some names."""
        is_reserved = self.name.startswith("_") or self.name == "Config"
        is_member = self.name.startswith("model_") and self.name in dir(Request)
        return f"arg_{self.name}" if is_reserved or is_member else self.name


class AdaptedSignature:
    """The parameters and return type of a function, method or callable class.

    Raises:
        ToolRefused: The function requires an argument that cannot be passed by position.
    """

    def __init__(self, function: AnyFunction, activity_name: str) -> None:
        self._activity_name = activity_name
        target = _get_call_target(function)
        hints = typing.get_type_hints(getattr(target, "func", target))
        self._annotations = typing.get_type_hints(getattr(target, "func", target), include_extras=True)
        declared = list(inspect.signature(target).parameters.values())
        if declared and not inspect.ismethod(target) and declared[0].name == "self":
            del declared[0]
        if any(item.kind is item.KEYWORD_ONLY and item.default is NO_DEFAULT for item in declared):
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
        defaults, name = self.encode_defaults(PayloadConverter.default), self._activity_name
        fields: dict[str, Any] = {
            item.field: (
                self._annotate(item.name, list[Any] if item.is_variadic else item.kind),
                ... if item.default is NO_DEFAULT else defaults.get(item.field),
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
        return create_model(f"{name}_result", __base__=_Result, __doc__=f"The result of {name}.", value=value)

    def _annotate(self, name: str, kind: Any) -> Any:
        return Annotated[Any, DecodableAs(kind), DeclaredAs(self._annotations.get(name))]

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
            if item.default is not NO_DEFAULT:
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
            with suppress(
                Exception
            ):  # a stored default can decode as another type, such as a list for a tuple
                is_untyped = isinstance(value, dict | list | str) and type(cast("object", value)) is not type(
                    item.default
                )
                if is_untyped and encode_value(item.default, converter) == fields[item.field]:
                    return item.default
            return cast("Any", value)

        return {name: decode(item) for name, item in self.parameters.items()}

    def to_positional(self, fields: Mapping[str, Any]) -> list[Any]:
        """Return the arguments up to the last one that a request sets."""
        items = list(self.parameters.values())
        while items and items[-1].field not in fields:
            items.pop()
        values = self.decode_arguments(fields)
        return [
            arg for item in items for arg in (values[item.name] if item.is_variadic else [values[item.name]])
        ]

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
            return decode_value(value, self.returns, get_payload_converter())
        return decode_value(value, None, get_payload_converter())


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


def _is_serialized_result(value: object) -> bool:
    return isinstance(value, dict) and cast("dict[str, object]", value).keys() <= {"changed", "value"}


def get_set_fields(request: Request) -> dict[str, Any]:
    """Return the fields that a request sets explicitly."""
    return {name: getattr(request, name) for name in request.model_fields_set}


def require_activity_name(function: AnyFunction) -> str:
    """Return the activity's registered name, or raise `ToolRefused` if it has none."""
    definition = get_activity_definition(function)
    if definition is None:
        problem = "not a named activity; decorate it with @activity.defn"
    elif definition.name is None:
        problem = "a dynamic activity has no name; declare each name that it serves with `undoable_remote`"
    else:
        return definition.name
    raise ToolRefused(get_function_name(function), [problem])


def get_function_name(function: AnyFunction) -> str:
    """Return the name of a function, or of a callable object's class."""
    return getattr(function, "__name__", type(function).__name__)


def is_async(function: AnyFunction) -> bool:
    """Return whether a function, method or callable class is asynchronous."""
    return inspect.iscoroutinefunction(_get_call_target(function))


def count_accepted_arguments(function: AnyFunction) -> range:
    """Return the numbers of positional arguments that a function accepts. Annotations need not be resolvable.

    The range is empty if the function requires a keyword-only argument.
    """
    try:
        parameters = inspect.signature(_get_call_target(function)).parameters
    except ValueError:  # some built-in functions have no signature
        return range(sys.maxsize)
    items = [item for item in parameters.values() if item.name != "self"]
    if any(item.kind is item.KEYWORD_ONLY and item.default is NO_DEFAULT for item in items):
        return range(0)
    positional = [item for item in items if item.kind <= item.POSITIONAL_OR_KEYWORD]
    is_variadic = any(item.kind is item.VAR_POSITIONAL for item in items)
    return range(
        sum(item.default is NO_DEFAULT for item in positional),
        sys.maxsize if is_variadic else len(positional) + 1,
    )


def _get_call_target(function: Any) -> Any:
    is_function = inspect.isroutine(function) or inspect.iscoroutinefunction(function)
    is_partial = type(cast("object", function)) is functools.partial
    return cast("Any", function) if is_function or is_partial else function.__call__
