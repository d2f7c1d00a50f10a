"""What an error says, and what it was made from."""

from collections.abc import Iterator
from typing import cast


def leaves(error: BaseException) -> Iterator[BaseException]:
    """The errors in a group, as they were raised; an error that is no group is its own."""
    if not isinstance(error, BaseExceptionGroup):
        yield error
        return
    for inner in cast("BaseExceptionGroup[BaseException]", error).exceptions:
        yield from leaves(inner)


def causes(error: BaseException | None) -> Iterator[BaseException]:
    """An error and what it was raised from, each once: `raise error from error` makes a ring of them."""
    seen = set[int]()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__


def said(error: BaseException) -> str:
    """What an error says of itself, as it is, and a group what its errors say; nothing where it can't even do that."""
    inner = list(leaves(error))
    if inner != [error]:
        return "; ".join(dict.fromkeys(said(each) or type(each).__name__ for each in inner))
    try:
        return str(error)
    except Exception:  # noqa: BLE001  (a `__str__` of somebody's own may raise anything)
        return ""
