"""Describes the names in docs/api.toml: their docstrings, members and parameters."""

import dataclasses
import importlib
import inspect
import re
import typing
from collections.abc import Iterator
from enum import Enum
from functools import cache, cached_property
from typing import Any

from pydantic import BaseModel

from docs._ext.api_list import NAMES_BY_MODULE, ONLY_METHODS, is_internal_member, read_constant_docstring
from tests.compat.discovery import is_product_class


@cache
def load_api() -> dict[str, Any]:
    """Return each listed module and name, by its dotted path."""
    modules = {path: importlib.import_module(path) for path in NAMES_BY_MODULE}
    return modules | {
        f"{path}.{name}": getattr(modules[path], name)
        for path, names in NAMES_BY_MODULE.items()
        for name in names
    }


def is_definition(value: object) -> bool:
    """Return True for a class or function, and False for a module or constant."""
    return inspect.isclass(value) or inspect.isroutine(value)


def read_docstring(path: str) -> str:
    """Return the text that the reference shows for a listed module or name."""
    value = load_api()[path]
    if inspect.ismodule(value) or is_definition(value):
        docstring = value.__doc__ or ""
        return "" if docstring.startswith(f"{value.__name__}(") else docstring  # A dataclass writes its own.
    module, _, name = path.rpartition(".")
    return read_constant_docstring(load_api()[module], name)


def list_fields(cls: type) -> list[str]:
    """Return the public fields, enum members and documented attributes of a class."""
    if issubclass(cls, Enum):
        return list(cls.__members__)
    names = [*getattr(cls, "model_fields", ()), *getattr(cls, "_fields", ())]
    if dataclasses.is_dataclass(cls):
        names += [field.name for field in dataclasses.fields(cls)]
    described = re.findall(r"^\s+(\w+): ", (cls.__doc__ or "").partition("Attributes:")[2], re.MULTILINE)
    names += [name for name in described if _has_attribute(cls, name)]
    return [name for name in names if not name.startswith("_")]


def _has_attribute(cls: type, name: str) -> bool:
    """Return whether the class has, declares or initializes the attribute."""
    bases = list(filter(is_product_class, cls.__mro__))
    constructors = [inspect.unwrap(base.__init__) for base in bases]
    assigned = {name for each in filter(inspect.isfunction, constructors) for name in each.__code__.co_names}
    return (
        hasattr(cls, name) or name in assigned or any(name in inspect.get_annotations(base) for base in bases)
    )


def list_methods(path: str) -> dict[str, Any]:
    """Return the function behind each public method and property of a listed class."""
    cls = load_api()[path]
    if not is_product_class(cls):
        return {}
    bases = filter(is_product_class, reversed(cls.__mro__))
    functions = {name: _unwrap_member(member) for base in bases for name, member in vars(base).items()}
    return {
        name: function
        for name, function in functions.items()
        if inspect.isfunction(function)
        and name in ONLY_METHODS.get(path, functions)
        and not name.startswith(("_", "model_"))
        and not is_internal_member(function)
    }


def _unwrap_member(member: object) -> object:
    if isinstance(member, property):
        return member.fget
    return member.func if isinstance(member, cached_property) else getattr(member, "__func__", member)


def list_parameters(value: Any) -> list[str]:
    """Return the keywords that a callable accepts, with Pydantic's aliases and those of `**options: Unpack[...]`."""
    if inspect.isclass(value) and issubclass(value, BaseModel):
        fields = value.model_fields.items()
        return [name for key, field in fields for name in getattr(field.validation_alias, "choices", [key])]
    try:
        parameters = inspect.signature(value).parameters.values()
    except ValueError:  # an exception with the built-in constructor
        return []
    names = [name for parameter in parameters for name in _list_keywords(value, parameter)]
    return [name for name in names if name not in ("self", "cls") and not name.startswith("_")]


def _list_keywords(function: Any, parameter: inspect.Parameter) -> list[str]:
    if parameter.kind in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY):
        return [parameter.name]
    if parameter.kind is not parameter.VAR_KEYWORD or "Unpack[" not in str(parameter.annotation):
        return []
    annotation = parameter.annotation
    if isinstance(annotation, str):
        annotation = eval(annotation, inspect.unwrap(function).__globals__)
    (options,) = typing.get_args(annotation)
    return list(options.__annotations__)


def list_entries(path: str) -> Iterator[str]:
    """Yield the entries of a listed module or name: itself, its members and their parameters."""
    value = load_api()[path]
    yield f"name {path}"
    if not is_definition(value):
        return
    if inspect.isclass(value):
        yield from (f"member {path}.{name}" for name in list_fields(value))
    if not (inspect.isclass(value) and issubclass(value, Enum)):
        yield from (f"parameter {path}({name})" for name in list_parameters(value))
    for method, function in list_methods(path).items():
        yield f"member {path}.{method}"
        yield from (f"parameter {path}.{method}({name})" for name in list_parameters(function))
