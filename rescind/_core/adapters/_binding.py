"""Puts the functions that a worker registers, such as bound methods and mocks, in place of the declared ones.

`bound` maps activity names to those functions. The declaration itself is never changed, because all workers of a
process share it. `rescind/testing/_existing_tests.py` silences the warning of `_keep_registered` by that name.
`tests/rescind/adapters/test_methods.py` covers the methods.
"""

import logging
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any, cast

from rescind._core.adapters._declaration import UndoableDeclaration
from rescind._core.adapters._functions import (
    AnyFunction,
    get_function_name,
)
from rescind._core.adapters._methods import (
    bind_method,
    bind_to_nothing,
    describe_unbound,
    get_instance,
    iter_methods,
)
from rescind._core.contract._errors import ToolRefused
from rescind._core.contract._models import Repeat
from rescind._core.contract._tool import ToolOptions
from rescind._temporal_compat import get_activity_name
from rescind.evidence import Refused

_LOG = logging.getLogger(__name__)

_LOOKUP_OPTIONS = ("absence_only_lookup", "authoritative_lookup", "retry_in_flight", "verify_within")


def bind_declaration(declared: UndoableDeclaration, bound: Mapping[str, AnyFunction]) -> UndoableDeclaration:
    """Return the declaration with the worker's functions in `bound` instead of the declared ones."""
    is_replaced = declared.is_replaced_in(bound)
    declared = _bind_methods(declared, bound, needs_instance=bool(bound) and not is_replaced)
    if is_replaced:
        declared = _keep_registered(declared, bound)
    return declared


def _bind_methods(
    declared: UndoableDeclaration, bound: Mapping[str, AnyFunction], *, needs_instance: bool
) -> UndoableDeclaration:
    """Return the declaration with its plain methods, such as `lookup=Payments.find`, bound to an instance.

    The activity, and an undo that is an activity, are left alone, because the worker registers them already bound.
    With `needs_instance`, a method that has no instance and is no registered activity raises `ToolRefused`.
    """

    def bind(options: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
        for option, method in iter_methods(options):
            if option == "do" or (option == "undo" and declared.undo_name):
                continue
            function = bind_method(method, bound.get(declared.name, declared.do), bound.values())
            if function is None and needs_instance and get_activity_name(method) not in bound:
                raise ToolRefused(declared.name, [describe_unbound(option, method)])
            yield option, function or bind_to_nothing(method)

    options = cast("ToolOptions", {**declared.options, **dict(bind(declared.options))})
    return replace(declared, options=options, **dict(bind(vars(declared))))


def _keep_registered(declared: UndoableDeclaration, bound: Mapping[str, AnyFunction]) -> UndoableDeclaration:
    """Return the declaration for a worker that registers another function as the activity, such as a mock.

    The declared functions would reach the real provider, so each is replaced by the worker's activity of the same
    name. If there is none, the step does without it, and whatever depended on it goes to an operator. A method of
    that function's own instance is kept.
    """

    def find(function: AnyFunction | None) -> AnyFunction | None:
        if function is None:
            return None
        own = function if get_instance(function) is get_instance(bound[declared.name]) else None
        return bound.get(get_activity_name(function) or get_function_name(function), own)

    # An undo that is an activity is replaced by `_resolve_undo`.
    undo = declared.undo if callable(declared.undo) and not declared.undo_name else None
    functions = {
        "undo": undo,
        "lookup": declared.lookup,
        "state": declared.state,
        "system": declared.options.get("system"),
    }
    missing = {role: get_function_name(each) for role, each in functions.items() if each and not find(each)}
    problem = (
        f"this worker registers another function as the activity {declared.name!r}, so it does not call the declared "
        f"{', '.join(f'{role} {name!r}' for role, name in missing.items())}. Register an activity under each name, "
        "or declare the function that the worker registers"
    )
    if missing:
        _LOG.warning("Steps that fail may need an operator: %s.", problem)

    async def refuse_undo() -> None:
        raise Refused(problem)

    options: dict[str, Any] = {**declared.options, "system": find(functions["system"])}
    if "lookup" in missing:
        options = {name: value for name, value in options.items() if name not in _LOOKUP_OPTIONS}
        if options.get("repeat", Repeat.LOOKED_UP) is Repeat.LOOKED_UP:  # the lookup made a retry safe
            options["repeat"] = Repeat.DEDUPLICATED if declared.idempotent else Repeat.NEVER
    kept = replace(declared, options=cast("ToolOptions", options))
    if mock := find(undo):
        kept = replace(kept, undo=mock, undo_args=declared.undo_args or declared.match_undo(mock))
    elif undo:
        kept = replace(kept, undo=refuse_undo, undo_args=None, restores=None)
    return replace(kept, lookup=find(declared.lookup), state=find(declared.state))
