"""Derives a compensation's arguments from those of its activity, and checks the derivation at import time."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any, Self

from rescind.adapters._signature import (
    NO_DEFAULT,
    AdaptedSignature,
    AnyFunction,
    count_accepted_arguments,
    get_function_name,
)
from rescind.contract._errors import ToolRefused

UndoArgs = Callable[[Any, Any], Sequence[Any]]

_USAGE = "pass undo_args=lambda args, result: [...]"


class CallArguments(SimpleNamespace):
    """The first argument of `undo_args`: `args.order`, `args["order"]` and `args[0]` all work."""

    def __getitem__(self, key: str | int | slice) -> Any:
        return vars(self)[key] if isinstance(key, str) else list(vars(self).values())[key]

    def __len__(self) -> int:
        return len(vars(self))


def match_by_name(activity_name: str, forward: AdaptedSignature, undo: AnyFunction) -> UndoArgs:
    """Return an `undo_args` that passes arguments by name, or raise `ToolRefused` if they do not fit."""
    parameters = AdaptedSignature(undo, activity_name).parameters.values()
    for item in parameters:
        source = forward.parameters.get(item.name)
        if source is None and (item.default is NO_DEFAULT or item.is_variadic):
            problem = "which the activity does not take"
        elif source and (
            source.is_variadic != item.is_variadic or not _are_compatible(source.kind, item.kind)
        ):
            problem = "which has another type in the activity"
        else:
            continue
        message = f"the undo {get_function_name(undo)} takes {item.name!r}, {problem}; {_USAGE}"
        raise ToolRefused(activity_name, [message])

    def build(args: CallArguments, _: object) -> list[Any]:
        values = ((item, vars(args).get(item.name, item.default)) for item in parameters)
        return [arg for item, value in values for arg in (value if item.is_variadic else [value])]

    return build


def _are_compatible(first: Any, second: Any) -> bool:
    return Any in (first, second) or first == second


def find_undo_args_problem(
    undo_args: UndoArgs, forward: AdaptedSignature, undo: AnyFunction | str
) -> str | None:
    """Check `undo_args` with placeholders. A function that uses outside names could have effects, and is not run."""
    if inspect.iscoroutinefunction(undo_args) or 2 not in count_accepted_arguments(undo_args):
        return f"undo_args must be a synchronous function with two parameters; {_USAGE}"
    if not _is_self_contained(undo_args):
        return None
    args = CallArguments(**dict.fromkeys(forward.parameters, _Placeholder()))
    try:
        count = len(undo_args(args, _Placeholder()))
    except Exception as error:  # noqa: BLE001  (most errors only show that real values are needed)
        if isinstance(error, AttributeError) and error.obj is args:
            return (
                f"undo_args reads args.{error.name}, but the parameters are ({', '.join(forward.parameters)})"
            )
        return None
    if isinstance(undo, str) or count in count_accepted_arguments(undo):
        return None
    return f"undo_args returns {count} arguments, which the undo {get_function_name(undo)} does not accept"


def _is_self_contained(function: AnyFunction) -> bool:
    if not inspect.isfunction(function) or function.__closure__:
        return False
    return not inspect.getclosurevars(function).globals


class _Placeholder:
    """Has every attribute and item, but cannot decide a branch or a loop."""

    __iter__ = __bool__ = None

    def __getattr__(self, _: str) -> Self:
        return self

    def __getitem__(self, _: object) -> Self:
        return self
