"""Decides which failed attempts log where their error was raised, and formats those frames.

A bug, such as `int("12.50")`, is hard to find without its place. But a traceback for every attempt floods the log in an
outage, and the messages of chained errors can quote an API key. So only the first call of a step or a compensation logs
frames, only for an unexpected error, and without any message.
"""

import traceback
from collections.abc import Iterator

from temporalio.exceptions import FailureError

from rescind.evidence import Evidence
from rescind.evidence._exception_utils import iter_causes

_BUG_TYPES = (
    ArithmeticError,
    AssertionError,
    AttributeError,
    ImportError,
    LookupError,
    NameError,
    NotImplementedError,
    RecursionError,
    TypeError,
)
"""Exception types that suggest a bug, whatever a step declares about its errors."""

_EXPECTED_TYPES = (FailureError, ConnectionError, TimeoutError)

_MARK = "_rescind_logs_frames"


def is_bug(error: BaseException) -> bool:
    """Return whether the error's type suggests a bug."""
    return isinstance(error, _BUG_TYPES)


def is_unexpected(error: BaseException) -> bool:
    """Return False if the root cause is an outage, or an error that is raised on purpose for Temporal or Rescind."""
    *_, root_cause = iter_causes(error)
    is_rescinds = type(root_cause).__module__.startswith("rescind.")
    return not (is_rescinds or isinstance(root_cause, _EXPECTED_TYPES))


def mark_first_error(error: BaseException, evidence: Evidence) -> None:
    """Have a first call's error logged with its frames, unless it is expected or is known to have had no effect.

    The wrapper decides this, because Temporal also counts the attempts that only waited.
    """
    *_, root_cause = iter_causes(error)
    is_declared = evidence.nothing_happened and not is_bug(root_cause)
    vars(error)[_MARK] = is_unexpected(error) and not is_declared


def format_marked_frames(failure: BaseException) -> str | None:
    """Return the frames of the marked error behind a wrapper's failure, or None if there is no such error."""
    marked = next((error for error in _iter_linked(failure) if vars(error).get(_MARK)), None)
    return None if marked is None else format_frames(marked)


def format_frames(error: BaseException) -> str:
    """Return the type and the frames of an error and of each of its causes, without their messages."""
    lines: list[str] = []
    for each in iter_causes(error):
        if each.__traceback__:
            lines.append(f"Traceback of {type(each).__name__} (most recent call last):\n")
            lines += traceback.format_tb(each.__traceback__)
    return "".join(lines).rstrip()


def _iter_linked(error: BaseException | None) -> Iterator[BaseException]:
    """Follow the context too, because a wrapper drops a cause whose message is too large or has a secret."""
    seen = set[int]()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__ or error.__context__
