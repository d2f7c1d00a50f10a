"""Helpers for exception groups, cause chains and messages."""

from collections.abc import Iterator
from typing import cast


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


def error_message(error: BaseException) -> str:
    """Return the error's message, or a group's joined messages. Return an empty string if `str()` fails."""
    inner = list(iter_leaf_errors(error))
    if inner != [error]:
        return "; ".join(dict.fromkeys(error_message(member) or type(member).__name__ for member in inner))
    try:
        return str(error)
    except Exception:  # noqa: BLE001  (a custom `__str__` may raise anything)
        return ""
