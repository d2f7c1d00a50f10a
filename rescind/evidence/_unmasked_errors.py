"""Shows a classifier the messages that an error had before it was masked.

An error is masked in place as soon as it is raised, because an interceptor may log it. But a mask can cover the code
that a classifier looks for, so the original is put back for as long as the classifier runs.
"""

from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass

from temporalio.exceptions import FailureError

_ORIGINAL_ATTRIBUTE = "_rescind_original"


@dataclass(frozen=True, repr=False)  # a log of the error's attributes must not show it
class MessageState:
    """An error's `args`, and the separate `message` of one of Temporal's."""

    args: tuple[object, ...]
    message: str


def read_message_state(error: BaseException) -> MessageState:
    """Return all that masking changes in an error."""
    return MessageState(error.args, error.message if isinstance(error, FailureError) else "")


def keep_for_classifiers(error: BaseException, original: MessageState) -> None:
    """Remember what an error said before it was first masked."""
    vars(error).setdefault(_ORIGINAL_ATTRIBUTE, original)


def list_linked_errors(error: BaseException) -> list[BaseException]:
    """Return an error, and those that it was raised from or while handling."""
    chain: list[BaseException] = []
    linked: BaseException | None = error
    while linked is not None and not any(linked is seen for seen in chain):
        chain.append(linked)
        linked = linked.__cause__ or linked.__context__
    return chain


@contextmanager
def unmask(error: BaseException) -> Generator[None]:
    """Give an error and its causes their original messages during the block, which must neither await nor log."""
    masked = [
        (each, read_message_state(each))
        for each in list_linked_errors(error)
        if _ORIGINAL_ATTRIBUTE in vars(each)
    ]
    try:
        for each, _ in masked:
            _write_message_state(each, vars(each)[_ORIGINAL_ATTRIBUTE])
        yield
    finally:
        for each, state in masked:
            _write_message_state(each, state)


def _write_message_state(error: BaseException, state: MessageState) -> None:
    if isinstance(error, FailureError):  # `message` has no setter
        FailureError.__init__(error, state.message, failure=error.failure, exc_args=state.args)
    else:
        BaseException.__init__(error, *state.args)  # also works for a frozen dataclass
