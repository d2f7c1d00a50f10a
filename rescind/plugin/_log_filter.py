"""A tool's expected failure in one line of the worker's log, instead of a traceback for each attempt."""

import logging
from asyncio import CancelledError

from temporalio.exceptions import ApplicationError

from rescind.evidence._exception_utils import causes, said
from rescind.protocol._formatting import visible
from rescind.protocol._messages import FailedAttempt

_BUGS = (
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
"""What code raises by mistake: there a traceback is of use."""


class InOneLine(logging.Filter):
    """For the logger `temporalio.activity`: what an attempt of a tool failed with, without the traceback.

    Failures of the application's own activities stay as they are, and a bug in a tool keeps its traceback.
    """

    def filter(self, record: logging.LogRecord) -> bool:
        """Shorten the record; none is dropped."""
        error = record.exc_info[1] if record.exc_info else None
        if isinstance(error, ApplicationError) and any(
            isinstance(each, FailedAttempt) for each in error.details
        ):
            first = [each for each in causes(error) if not isinstance(each, CancelledError)][-1]
            if not isinstance(first, _BUGS):
                kind = error.type if first is error else type(first).__name__
                words = " ".join(visible(said(first)).split())
                record.msg, record.args = f"{record.getMessage()}: {kind}: {words}", ()
                record.exc_info = record.exc_text = None
        return True


IN_ONE_LINE = InOneLine()
"""One for the process, since a logger takes each filter once."""
