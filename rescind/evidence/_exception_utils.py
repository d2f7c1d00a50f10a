"""Helpers for exception groups, cause chains and messages."""

from collections.abc import Iterator
from typing import cast


def leaves(error: BaseException) -> Iterator[BaseException]:
    """Yield the members of an exception group recursively, or the error itself if it is not a group."""
    if not isinstance(error, BaseExceptionGroup):
        yield error
        return
    for inner in cast("BaseExceptionGroup[BaseException]", error).exceptions:
        yield from leaves(inner)


def causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yield the error and its causes, stopping at cycles such as `raise error from error`."""
    seen = set[int]()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__


def said(error: BaseException) -> str:
    """Return the error's message, or a group's joined messages. Return an empty string if `str()` fails."""
    inner = list(leaves(error))
    if inner != [error]:
        return "; ".join(dict.fromkeys(said(member) or type(member).__name__ for member in inner))
    try:
        return str(error)
    except Exception:  # noqa: BLE001  (a custom `__str__` may raise anything)
        return ""
