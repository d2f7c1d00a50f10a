"""Lets Pydantic check an activity's annotation, even if it knows only some of the types in it."""

import inspect
import typing
import warnings
from contextlib import suppress
from dataclasses import is_dataclass
from types import UnionType
from typing import Annotated, Any, TypedDict, cast, is_typeddict

from pydantic import BaseModel, TypeAdapter

from rescind._core.contract._sensitive import read_type_hints


def to_checkable_type(hint: Any, enclosing: tuple[Any, ...] = ()) -> Any:
    """Return the type with `Any` in place of each part that only a payload converter knows.

    For example, a dataclass with an `int` and an application's own class becomes a typed dictionary with that `int`.
    A recursive type is expanded once within itself, for which `enclosing` lists the types around `hint`.
    """
    # A type that Pydantic knows as a whole stays as it is.
    with suppress(Exception), warnings.catch_warnings(action="ignore"):
        if hint is not ... and not isinstance(hint, type(BaseModel)):
            TypeAdapter(hint).json_schema()
        return cast("Any", hint)
    origin: Any = typing.Union if isinstance(hint, UnionType) else typing.get_origin(hint)
    # Any other is rebuilt from its checkable parts. If that fails too, it becomes `Any`.
    with suppress(Exception):
        if enclosing.count(hint) < 2 and (is_typeddict(hint) or is_dataclass(hint)):
            fields = {
                name: to_checkable_type(each, (*enclosing, hint))
                for name, each in read_type_hints(cast("Any", hint)).items()
            }
            return cast("Any", TypedDict)("Fields", fields, total=False)
        members = (to_checkable_type(each, enclosing) for each in typing.get_args(hint))
        if origin is Annotated or not (origin is typing.Union or inspect.isclass(origin)):
            return next(members)  # the type inside a qualifier, such as `NotRequired`
        rebuilt = cast("Any", origin)[tuple(members)]
        TypeAdapter(rebuilt).json_schema()  # raises if Pydantic does not know the container
        return rebuilt
    return Any
