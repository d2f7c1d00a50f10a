"""Helpers for exception groups, cause chains, tracebacks and messages."""

import traceback
from collections.abc import Iterator
from types import FrameType
from typing import cast

_STAND_IN_ATTRIBUTE = "rescind_is_stand_in"


def mark_stand_in[ErrorT: Exception](error: ErrorT) -> ErrorT:
    """Mark an error that takes the place of a call's outcome, such as a timeout. Its type stays, for retry policies."""
    vars(error)[_STAND_IN_ATTRIBUTE] = True
    return error


def is_stand_in(error: BaseException) -> bool:
    """Return whether the error was marked by `mark_stand_in`, and so is not one that the application raised."""
    return _STAND_IN_ATTRIBUTE in vars(error)


def iter_leaf_errors(error: BaseException) -> Iterator[BaseException]:
    """Yield the members of an exception group recursively, or the error itself if it is not a group."""
    if not isinstance(error, BaseExceptionGroup):
        yield error
        return
    for inner in cast("BaseExceptionGroup[BaseException]", error).exceptions:
        yield from iter_leaf_errors(inner)


def iter_causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yield the error and its causes, stopping at cycles such as `raise error from error`."""
    seen = set[int]()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__


def iter_wrapped(error: BaseException) -> Iterator[BaseException]:
    """Yield the error, and what SQLAlchemy or Django has wrapped in it, down to the driver's error.

    Other causes are not followed, because the code that raised another error may have done more than the failed call.
    """
    for wrapper in iter_causes(error):  # both libraries raise their error from the driver's
        yield wrapper
        module = type(wrapper).__module__
        if module != "django.db.utils" and not (module.startswith("sqlalchemy.") and _is_wrapper(wrapper)):
            return


def _is_wrapper(error: BaseException) -> bool:
    """SQLAlchemy's own errors have causes too. Its asyncio dialects add a second wrapper, which may lack `orig`."""
    return hasattr(error, "orig") or type(error).__module__.startswith("sqlalchemy.dialects.")


def list_frames(error: BaseException, *modules: str) -> list[FrameType]:
    """Return the frames of the error's traceback that are in these modules or below them, outermost first.

    Clients do not put their retries and redirects on the error, but the frames still hold them. Those variables are
    private, so a classifier that does not find one must leave the outcome unknown.
    """
    prefixes = tuple(f"{module}." for module in modules)
    # A frame that raises the error again appears twice.
    frames = dict.fromkeys(frame for frame, _ in traceback.walk_tb(error.__traceback__))
    return [frame for frame in frames if f"{frame.f_globals.get('__name__')}.".startswith(prefixes)]


def error_message(error: BaseException) -> str:
    """Return the error's message, or a group's joined messages. Return an empty string if `str()` fails."""
    inner = list(iter_leaf_errors(error))
    if inner != [error]:
        return "; ".join(dict.fromkeys(error_message(member) or type(member).__name__ for member in inner))
    try:
        return str(error)
    except Exception:  # noqa: BLE001  (a custom `__str__` may raise anything)
        return ""
