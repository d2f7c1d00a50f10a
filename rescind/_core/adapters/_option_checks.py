"""Checks the arguments of `undoable` and `undoable_remote`, before Python raises a bare `TypeError`."""

import functools
import inspect
from collections.abc import Callable, Iterator, Mapping, Sequence

from rescind._core.contract._activity_checks import find_unknown_options, list_option_names
from rescind._core.contract._errors import ToolRefused
from rescind._core.contract._tool import Risk, Tool

_FIXES_FOR_TOOL_OPTIONS = {
    "forward": "pass the activity as the first argument",
    "compensate": "pass undo=...",
    "is_reversible": "remove it, because a call is reversible if it has an undo",
    "description": "remove it",
}

_UNDO_OPTIONS = ("undo_args", "undo_if_unsure", "undo_failed_if", "undo_idempotent", "state", "restores")

_STATEMENTS = ("idempotent", "undo_idempotent", "creates", "lookup_by_key")

_NO_UNDO_MESSAGE = (
    "undo is missing; pass undo=... with the compensating activity. If the effect cannot be undone, like an email, "
    "call the activity without a declaration after the commit, outside the saga block, or make it an irreversible "
    "step that waits for approval: undo=None, risk=Risk.HIGH. If the saga must go forward once it has happened, also "
    "name it in Saga(pivot=...)"
)


def check_options[**P, T](declare: Callable[P, T]) -> Callable[P, T]:
    """Make a declaring function raise `ToolRefused` for unknown options and a missing undo. Its signature is kept."""
    parameters = inspect.signature(declare).parameters.values()
    own = {item.name for item in parameters if item.kind is not item.VAR_KEYWORD}
    known = own | (list_option_names(Tool) - _FIXES_FOR_TOOL_OPTIONS.keys())

    @functools.wraps(declare)
    def checked(*args: P.args, **options: P.kwargs) -> T:
        unknown = find_unknown_options(declare.__name__, options, known, _FIXES_FOR_TOOL_OPTIONS)
        if problems := list(unknown) or [*_find_undo_problems(args, options), *_find_non_bools(options)]:
            do = args[0] if args else options.get("do", declare.__name__)
            raise ToolRefused(str(getattr(do, "__name__", do)), problems)
        return declare(*args, **options)

    return checked


def _find_non_bools(options: Mapping[str, object]) -> Iterator[str]:
    """A string such as "no" would count as True."""
    for option in _STATEMENTS:
        if not isinstance(options.get(option), bool | None):
            yield f"{option} must be True or False"


def _find_undo_problems(args: Sequence[object], options: Mapping[str, object]) -> Iterator[str]:
    if not args and "do" not in options:
        yield "this is not a decorator; after defining the activity, pass it as the first argument"
    elif len(args) > 1:
        yield "only the activity is positional; pass its compensation as undo=..."
    elif "undo" not in options and options.get("restores"):
        yield "undo is missing; to write the old value back, pass the activity itself as undo=..."
    elif "undo" not in options:
        yield _NO_UNDO_MESSAGE
    elif options["undo"] is None:
        if options.get("risk") not in (Risk.HIGH, Risk.CRITICAL):
            yield (
                "undo=None makes the call an irreversible step that waits for approval; pass risk=Risk.HIGH or "
                "Risk.CRITICAL, or call the activity without a declaration after the commit"
            )
        for option in filter(options.get, _UNDO_OPTIONS):
            yield f"{option} needs an undo; remove it, or pass undo=..."
