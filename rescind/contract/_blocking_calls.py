"""Scans the bytecode of async activities for calls that would block the event loop."""

from __future__ import annotations

import dis
import inspect
from collections.abc import Callable, Iterator
from types import CodeType, FunctionType, ModuleType
from typing import Any

BLOCKING_PACKAGES = frozenset({"boto3", "botocore", "docker", "requests", "smtplib", "subprocess", "urllib3"})
"""Packages in which every call blocks."""

BLOCKING_FUNCTIONS = frozenset(
    {
        "time.sleep",
        "psycopg.connect",
        "psycopg.Connection.connect",
        "psycopg.connection.Connection.connect",
        "urllib.request.urlopen",
        "socket.create_connection",
    }
)
"""Blocking functions in other packages."""


def find_blocking_call(activity: Callable[..., Any]) -> str | None:
    """Return the name of a blocking function that the activity uses, or None.

    The scan follows functions in the activity's own module. It misses clients that are injected or created in other
    modules, and ignores the exceptions and constants of blocking packages.
    """
    function = inspect.unwrap(activity)
    function = getattr(function, "__func__", function)
    return next(_iter_blocking_calls(function, set()), None) if isinstance(function, FunctionType) else None


def _iter_blocking_calls(function: FunctionType, seen: set[FunctionType]) -> Iterator[str]:
    if function in seen:
        return
    seen.add(function)
    for name, attributes in _iter_global_references(function.__code__):
        value = function.__globals__.get(name)
        if isinstance(value, FunctionType) and value.__module__ == function.__module__ and not attributes:
            if not inspect.iscoroutinefunction(value):
                yield from _iter_blocking_calls(value, seen)
        elif (path := _get_name_if_blocking(value, attributes)) is not None:
            yield path
    for module in _iter_imported_modules(function.__code__):
        if module.split(".")[0] in BLOCKING_PACKAGES:
            yield module


def _get_name_if_blocking(value: Any, attributes: tuple[str, ...]) -> str | None:
    path = value.__name__ if isinstance(value, ModuleType) else _get_qualified_name(value)
    for attribute in attributes:
        if path in BLOCKING_FUNCTIONS:
            break
        value, path = getattr(value, attribute, None), f"{path}.{attribute}"
    if not callable(value) or (inspect.isclass(value) and issubclass(value, BaseException)):
        return None
    blocks = path in BLOCKING_FUNCTIONS or path.split(".")[0] in BLOCKING_PACKAGES
    return path if blocks else None


def _iter_global_references(code: CodeType) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Yield each global name that the code loads, with the attribute chain that follows it."""
    name, attributes = "", list[str]()
    for instruction in dis.get_instructions(code):
        if instruction.opname in ("LOAD_ATTR", "LOAD_METHOD") and name:
            attributes.append(str(instruction.argval))
            continue
        if name:
            yield name, tuple(attributes)
        name, attributes = (str(instruction.argval), []) if instruction.opname == "LOAD_GLOBAL" else ("", [])
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _iter_global_references(constant)


def _iter_imported_modules(code: CodeType) -> Iterator[str]:
    for instruction in dis.get_instructions(code):
        if instruction.opname == "IMPORT_NAME":
            yield str(instruction.argval)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _iter_imported_modules(constant)


def _get_qualified_name(value: object) -> str:
    return f"{getattr(value, '__module__', '')}.{getattr(value, '__qualname__', '')}"
