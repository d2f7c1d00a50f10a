"""Binds the plain methods in a declaration to the instance whose activities a worker registers."""

import inspect
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from types import MethodType
from typing import Any, NoReturn

from rescind._core.adapters._functions import AnyFunction
from rescind._core.contract._activity_checks import read_signature


class MissingInstanceError(AttributeError):
    """A declaration's method used `self` where no instance is known, such as in a workflow."""


class _NoInstance:
    """Stands in for `self`, so that a method can be checked on import, and runs anywhere if it ignores `self`."""

    def __getattr__(self, name: str) -> NoReturn:
        raise MissingInstanceError(
            f"self.{name} is unavailable, because no worker supplied an instance; declare methods of an instance"
        )


_NO_INSTANCE = _NoInstance()


def iter_methods(options: Mapping[str, Any]) -> Iterator[tuple[str, AnyFunction]]:
    """Yield the options that are methods without an instance."""
    for option, function in options.items():
        owner = getattr(function, "__qualname__", "").rpartition(".")[0]
        is_in_class = bool(owner) and not owner.endswith(">")  # a nested function's owner is `f.<locals>`
        if not is_in_class or inspect.ismethod(function):
            continue
        with suppress(TypeError, ValueError):  # it has no signature
            names = list(read_signature(function).parameters)
            # A classifier may be a method of the error itself.
            is_method_of_error = option in ("classify_error", "proves") and len(names) == 1
            if names[:1] == ["self"] and not is_method_of_error:
                yield option, function


def bind_method(method: AnyFunction, own: AnyFunction, others: Iterable[AnyFunction]) -> AnyFunction | None:
    """Bind a method to the instance of the step's `own` activity, or else to the only instance that has it."""
    for activities in ([own], others):
        found: dict[int, AnyFunction] = {
            id(instance): getattr(instance, name)  # a subclass may override it
            for instance in map(get_instance, activities)
            for base in type(instance).__mro__
            for name, member in vars(base).items()
            if member is method
        }
        if len(found) == 1:
            return next(iter(found.values()))
    return None


def bind_to_nothing(method: AnyFunction) -> AnyFunction:
    """Return the method without its `self` parameter. Using `self` raises `MissingInstanceError`."""
    return MethodType(method, _NO_INSTANCE)


def get_instance(function: AnyFunction) -> object:
    """Return the instance of a bound method, even below decorators, or else the callable itself."""
    function = inspect.unwrap(function, stop=inspect.ismethod)
    return function.__self__ if inspect.ismethod(function) else function


def describe_unbound(option: str, method: AnyFunction) -> str:
    """Describe a method for which no instance is known."""
    return (
        f"{option} is the method {method.__qualname__}, but it is not known which instance to call it "
        f"on; pass a method of an instance, such as {option}=instance.{method.__name__}"
    )
