"""Logs an expected tool failure in one line instead of a traceback per attempt."""

import logging
from asyncio import CancelledError

from temporalio.exceptions import ApplicationError

from rescind.contract._sensitive import mask_text
from rescind.evidence._exception_utils import error_message, iter_causes
from rescind.protocol._formatting import escape_control_characters
from rescind.protocol._payloads import FailedAttempt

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
"""Exception types that suggest a bug, so their traceback is kept."""


class ToolTracebackFilter(logging.Filter):
    """Drops tracebacks of tool failures from the `temporalio.activity` logger. Other activities are unaffected."""

    def filter(self, record: logging.LogRecord) -> bool:
        """Shorten the record in place; never drop it."""
        error = record.exc_info[1] if record.exc_info else None
        if isinstance(error, ApplicationError) and any(
            isinstance(detail, FailedAttempt) for detail in error.details
        ):
            root = [cause for cause in iter_causes(error) if not isinstance(cause, CancelledError)][-1]
            if not isinstance(root, _BUG_TYPES):
                error_type = error.type if root is error else type(root).__name__
                message = " ".join(escape_control_characters(mask_text(error_message(root))).split())
                record.msg, record.args = f"{record.getMessage()}: {error_type}: {message}", ()
                record.exc_info = record.exc_text = None
        return True


TOOL_TRACEBACK_FILTER = ToolTracebackFilter()
"""A single instance, so that adding it for each worker installs it once."""
