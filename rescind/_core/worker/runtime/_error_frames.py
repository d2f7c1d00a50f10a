"""Decides which failed attempts log where their error was raised, and formats those frames.

A bug, such as `int("12.50")`, is hard to find without its place. But a traceback for every attempt floods the log in an
outage, and the messages of chained errors can quote an API key. So only the first call of a step or a compensation logs
frames, only for an unexpected error, and without any message.
"""

import traceback
from collections.abc import Generator
from contextlib import contextmanager

from temporalio.exceptions import ApplicationError, FailureError

from rescind._core.adapters._declines import is_outage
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

_FRAMES_ATTRIBUTE = "rescind_frames"


def is_bug(error: BaseException) -> bool:
    """Return whether the error's type suggests a bug."""
    return isinstance(error, _BUG_TYPES)


def is_unexpected(error: BaseException) -> bool:
    """Return False for an outage, and for an error that is raised on purpose for Temporal or Rescind."""
    *_, root_cause = iter_causes(error)
    if is_bug(root_cause):
        return True
    is_rescinds = type(root_cause).__module__.startswith("rescind.")
    is_deliberate = is_rescinds or isinstance(error, FailureError) or isinstance(root_cause, FailureError)
    return not (is_deliberate or is_outage(error))


@contextmanager
def attach_frames(error: BaseException, evidence: Evidence, *, is_first: bool) -> Generator[None]:
    """Have the block's failure logged with the frames of a first call's error, unless that error is expected.

    The wrapper decides this, because Temporal also counts the attempts that only waited. The error itself stays
    unchanged, because its message may list its attributes.
    """
    try:
        yield
    except ApplicationError as failure:
        *_, root_cause = iter_causes(error)
        is_declared = evidence.nothing_happened and not is_bug(root_cause)
        if is_first and is_unexpected(error) and not is_declared:
            vars(failure)[_FRAMES_ATTRIBUTE] = format_frames(error)
        raise


def get_attached_frames(failure: BaseException) -> str | None:
    """Return the frames that `attach_frames` has given a wrapper's failure, or None.

    An outer wrapper may have replaced that failure, which is then the context of this one.
    """
    current: BaseException | None = failure
    while isinstance(current, ApplicationError):
        if _FRAMES_ATTRIBUTE in vars(current):
            return str(vars(current)[_FRAMES_ATTRIBUTE])
        current = current.__context__
    return None


def format_frames(error: BaseException) -> str:
    """Return the type and the frames of an error and of each of its causes, without their messages."""
    lines: list[str] = []
    for each in iter_causes(error):
        if each.__traceback__:
            lines.append(f"Traceback of {type(each).__name__} (most recent call last):\n")
            lines += traceback.format_tb(each.__traceback__)
    return "".join(lines).rstrip()
