"""Masks sensitive values in a workflow's own exception, before a span or a parent workflow records it."""

from collections.abc import Collection, Iterator
from typing import cast

from temporalio.exceptions import FailureError

from rescind.contract._sensitive import mask_text


def mask_error(error: BaseException, secrets: Collection[str]) -> None:
    """Mask the messages of an error and of those in its traceback. They change in place, to keep their types."""
    for linked in _iter_linked_errors(error) if secrets else ():
        args = tuple(mask_text(arg, secrets) if isinstance(arg, str) else arg for arg in linked.args)
        if args == linked.args:
            continue
        if isinstance(linked, FailureError):  # `message` has no setter
            FailureError.__init__(linked, mask_text(linked.message, secrets), exc_args=args)
        else:
            BaseException.__init__(linked, *args)  # also works for a frozen dataclass


def _iter_linked_errors(error: BaseException) -> Iterator[BaseException]:
    pending: list[BaseException | None] = [error]
    seen = set[int]()
    while pending:
        if (linked := pending.pop()) is None or id(linked) in seen:
            continue
        seen.add(id(linked))
        yield linked
        pending += (linked.__cause__, linked.__context__)
        if isinstance(linked, BaseExceptionGroup):
            pending += cast("BaseExceptionGroup[BaseException]", linked).exceptions
