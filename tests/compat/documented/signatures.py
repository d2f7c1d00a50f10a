"""Finds the classes of Rescind that a listed signature or field mentions."""

import inspect
import sys
import typing
from collections.abc import Iterator
from typing import Any

from pydantic import BaseModel

from tests.compat.discovery import is_product_class
from tests.compat.documented.python_api import is_definition, list_methods, load_api


def list_types(path: str) -> set[type]:
    """Return the classes in the signature, fields and methods of a listed name."""
    value = load_api()[path]
    if inspect.isclass(value):
        hints = [*_list_field_hints(value)]
        hints += [hint for function in list_methods(path).values() for hint in _list_hints(function)]
    elif is_definition(value):
        hints = _list_hints(value)
    else:
        hints = [value, getattr(value, "request_type", None), getattr(value, "result_type", None)]
    return {cls for hint in hints for cls in _walk(hint)}


def _list_field_hints(cls: type) -> list[Any]:
    if issubclass(cls, BaseModel):
        return [field.annotation for field in cls.model_fields.values()]
    return [*_list_hints(cls), *(_list_hints(cls.__init__) if inspect.isfunction(cls.__init__) else ())]


def _list_hints(owner: Any) -> list[Any]:
    """Resolve the public annotations. A name that only type checkers import is looked up among the loaded classes."""
    names: dict[str, Any] = {}
    while True:
        try:
            hints = typing.get_type_hints(owner, localns=names or None)
        except NameError as error:
            names[error.name] = _find_loaded_class(error.name)
        else:
            return [hint for name, hint in hints.items() if not name.startswith("_")]


def _find_loaded_class(name: str) -> Any:
    modules = [module for path, module in sys.modules.items() if path.startswith("rescind.")]
    return next((vars(module)[name] for module in modules if name in vars(module)), Any)


def _walk(hint: Any) -> Iterator[type]:
    """Yield Rescind's classes in a type. The options of `**options: Unpack[...]` count as parameters."""
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if generic := getattr(hint, "__pydantic_generic_metadata__", None):
        origin, arguments = generic["origin"], generic["args"]
    if origin is typing.Unpack:
        arguments = _list_hints(typing.get_origin(arguments[0]) or arguments[0])
    if isinstance(hint, list):  # the parameters of a `Callable`
        arguments = hint
    if is_product_class(origin or hint):
        yield origin or hint
    for argument in arguments:
        yield from _walk(argument)
