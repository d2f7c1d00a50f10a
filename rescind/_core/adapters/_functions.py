"""Reads the names and parameters of the application's functions, methods and callable classes."""

import functools
import inspect
import sys
from collections.abc import Callable, Sequence
from typing import Any, cast

from rescind._core.contract._activity_checks import read_signature
from rescind._core.contract._errors import ToolRefused
from rescind._temporal_compat import get_activity_definition

AnyFunction = Callable[..., Any]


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


def is_same_function(registered: AnyFunction, declared: AnyFunction) -> bool:
    """Return whether a worker's activity is the declared one, perhaps bound to an instance or decorated.

    Names are compared, because the workflow sandbox can import a module again.
    """

    def identify(function: object) -> tuple[str, str]:
        function = inspect.unwrap(cast("Any", function))
        named: Any = function if hasattr(function, "__qualname__") else type(function)
        return named.__module__, named.__qualname__

    return identify(registered) == identify(declared)


def is_async(function: AnyFunction) -> bool:
    """Return whether a function, method or callable class is asynchronous."""
    return inspect.iscoroutinefunction(get_call_target(function))


def count_accepted_arguments(function: AnyFunction) -> range:
    """Return the numbers of positional arguments that a function accepts. Annotations need not be resolvable."""
    return _count_positional(_read_parameters(function, follow_wrapped=True))


def list_positional_names(function: AnyFunction) -> list[str]:
    """Return the names of a function's positional parameters."""
    items = _read_parameters(function, follow_wrapped=True)
    return [item.name for item in items if item.kind <= item.POSITIONAL_OR_KEYWORD]


def list_positional_only_names(function: AnyFunction) -> list[str]:
    """Return the names of the parameters before a function's `/`."""
    items = _read_parameters(function, follow_wrapped=True)
    return [item.name for item in items if item.kind is item.POSITIONAL_ONLY]


def can_take_arguments(function: AnyFunction, counts: range) -> bool:
    """Return whether a function can be called with one of these numbers of positional arguments.

    A decorator may supply parameters of the function that it wraps, so its own signature counts too.
    """
    for follow_wrapped in (True, False):
        items = _read_parameters(function, follow_wrapped=follow_wrapped)
        accepted = _count_positional(items)
        needs_keyword = any(
            item.kind is item.KEYWORD_ONLY and item.default is inspect.Parameter.empty for item in items
        )
        ranges_overlap = max(accepted.start, counts.start) < min(accepted.stop, counts.stop)
        if ranges_overlap and not needs_keyword:
            return True
    return False


def _read_parameters(function: AnyFunction, *, follow_wrapped: bool) -> list[inspect.Parameter]:
    try:
        signature = read_signature(get_call_target(function), follow_wrapped=follow_wrapped)
    except ValueError:  # some built-in functions have no signature
        return [inspect.Parameter("args", inspect.Parameter.VAR_POSITIONAL)]
    return [item for item in signature.parameters.values() if item.name != "self"]


def _count_positional(items: Sequence[inspect.Parameter]) -> range:
    positional = [item for item in items if item.kind <= item.POSITIONAL_OR_KEYWORD]
    is_variadic = any(item.kind is item.VAR_POSITIONAL for item in items)
    return range(
        sum(item.default is inspect.Parameter.empty for item in positional),
        sys.maxsize if is_variadic else len(positional) + 1,
    )


def get_call_target(function: Any) -> Any:
    """Return a function, method or partial as it is, and the `__call__` of any other callable."""
    is_function = inspect.isroutine(function) or inspect.iscoroutinefunction(function)
    is_partial = type(cast("object", function)) is functools.partial
    return cast("Any", function) if is_function or is_partial else function.__call__
