"""Describe the public Python API: modules, names, members and signatures."""

import ast
import dataclasses
import dis
import enum
import importlib
import inspect
from collections.abc import Iterable, Iterator, Mapping
from datetime import timedelta
from pathlib import PurePath
from typing import Any, TypeVar, get_args, get_origin, get_type_hints

from pydantic import BaseModel

from tests.compat.discovery import PACKAGES, is_product_class, parse_modules


def format_default(value: object) -> str:
    """Return ` = VALUE` for a simple default, and nothing for prose or an arbitrary object."""
    if isinstance(value, enum.Enum):
        value = value.value
    if isinstance(value, int) and repr(value) == "...":  # a flag's default that hides its value from `help()`
        value = bool(value)
    if isinstance(value, PurePath) and not value.is_absolute():
        value = value.as_posix()
    is_simple = (
        isinstance(value, int | float | timedelta | None)
        or (isinstance(value, str) and " " not in value)
        or (isinstance(value, tuple | list | dict) and not value)
    )
    return f" = {value!r}" if is_simple else ""


def describe_parameters(function: Any) -> dict[str, str]:
    """Return the kind and default of each parameter."""
    try:
        parameters = inspect.signature(function).parameters
    except (TypeError, ValueError):
        return {}
    return {
        name: parameter.kind.name
        + ("" if parameter.default is parameter.empty else f" optional{format_default(parameter.default)}")
        for name, parameter in parameters.items()
    }


def describe_current_api(released: Mapping[str, Iterable[str]]) -> dict[str, Any]:
    """Describe the names of a release as they are now, wherever they are defined. Missing ones are omitted."""
    api, describer = {}, _Describer()
    for path, names in released.items():
        try:
            module = importlib.import_module(path)
        except ModuleNotFoundError as error:
            if error.name != path:
                raise
        else:
            api[path] = {
                name: describer.describe(getattr(module, name)) for name in names if hasattr(module, name)
            }
    return api


def snapshot_api(packages: Iterable[str] = PACKAGES) -> dict[str, Any]:
    """Describe every public module of the packages or scripts, for a new release's snapshot."""
    modules = {
        path: _public_values(path, tree)
        for path, tree in parse_modules(*packages).items()
        if "._" not in path
    }
    classes = {value for values in modules.values() for value in values.values() if is_product_class(value)}
    describer = _Describer(is_recording=True, public_classes=frozenset(classes))
    return {
        path: {name: describer.describe(value) for name, value in values.items()}
        for path, values in modules.items()
    }


def _public_values(path: str, tree: ast.Module) -> dict[str, Any]:
    module = importlib.import_module(path)
    names = set(getattr(module, "__all__", ()))
    for node in tree.body:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            names.add(node.name)
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            targets = node.targets if isinstance(node, ast.Assign) else [node.target]
            names |= {
                name.id for target in targets for name in ast.walk(target) if isinstance(name, ast.Name)
            }
        elif isinstance(node, ast.ImportFrom) and node.module and node.names[0].name == "*":
            names |= set(_public_values(node.module, parse_modules(*PACKAGES)[node.module]))
    values = {name: getattr(module, name) for name in sorted(names) if not name.startswith("_")}
    return {name: value for name, value in values.items() if not isinstance(value, TypeVar)}


@dataclasses.dataclass(frozen=True)
class _Describer:
    is_recording: bool = False
    """Omit details that come from Python or a dependency, because they vary by version."""
    public_classes: frozenset[type] = frozenset()
    """Classes that have their own entry and need not be repeated as return types."""

    def describe(self, value: Any) -> Any:
        if isinstance(value, type):
            members = self._describe_members(value)
            entry: dict[str, Any] = {"members": members}
            if not self.is_recording or _has_own_constructor(value):
                entry["made of"] = describe_parameters(value)
            if issubclass(value, BaseException):
                entry["caught as"] = [
                    base.__name__ for base in value.__mro__[:-2] if not is_product_class(base)
                ]
            for name in members:
                if returned := self._describe_return(inspect.getattr_static(value, name, None)):
                    entry[f"{name} returns"] = returned
            return entry
        if not (inspect.isfunction(value) if self.is_recording else callable(value)):
            return "value"
        entry = {"called with": describe_parameters(value)}
        if inspect.iscoroutinefunction(value):
            entry["async"] = True
        if returned := self._describe_return(value):
            entry["returns"] = returned
        return entry

    def _describe_return(self, function: Any) -> dict[str, str]:
        function = function.fget if isinstance(function, property) else function
        try:
            annotation = get_type_hints(function).get("return") if inspect.isfunction(function) else None
        except (NameError, TypeError):  # The annotation is valid only for type checkers.
            return {}
        classes = [cls for cls in _iter_classes(annotation) if cls not in self.public_classes]
        return {name: "attribute" for cls in classes for name in self._describe_members(cls)}

    def _describe_members(self, cls: type) -> dict[str, Any]:
        if issubclass(cls, enum.Enum):
            return {name: member.value for name, member in cls.__members__.items()}
        bases = [base for base in cls.__mro__ if is_product_class(base)]
        members: dict[str, Any] = {name: "attribute" for base in bases for name in _instance_attributes(base)}
        for name, value in inspect.getmembers(cls):
            is_foreign = self.is_recording and not any(name in vars(base) for base in bases)
            if not (name.startswith("_") or is_foreign or hasattr(BaseModel, name)):
                members[name] = describe_parameters(value) if callable(value) else "attribute"
        if issubclass(cls, BaseModel):
            for name, field in cls.model_fields.items():
                members[name] = "required" if field.is_required() else f"field{format_default(field.default)}"
        elif dataclasses.is_dataclass(cls):
            members |= {field.name: "field" for field in dataclasses.fields(cls)}
        return {name: entry for name, entry in members.items() if not name.startswith("_")}


def _has_own_constructor(cls: type) -> bool:
    if issubclass(cls, BaseModel) or getattr(cls, "_is_protocol", False):
        return False  # A model's fields already describe its constructor.
    return issubclass(cls, tuple) or any(
        "__init__" in vars(base) for base in cls.__mro__ if is_product_class(base)
    )


def _instance_attributes(cls: type) -> list[str]:
    constructor = inspect.unwrap(vars(cls).get("__init__", object))
    code = dis.get_instructions(constructor) if inspect.isfunction(constructor) else ()
    return [instruction.argval for instruction in code if instruction.opname == "STORE_ATTR"]


def _iter_classes(annotation: Any) -> Iterator[type]:
    if is_product_class(cls := get_origin(annotation) or annotation):
        yield cls
    for argument in get_args(annotation):
        yield from _iter_classes(argument)
