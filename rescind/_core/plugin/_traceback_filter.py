"""Shortens the SDK's log record of a failed step to one line, unless the failure looks like a bug in the tool."""

import logging
from asyncio import CancelledError

from temporalio.exceptions import ApplicationError

from rescind._core.contract._sensitive import mask_text
from rescind._core.protocol._formatting import escape_control_characters
from rescind._core.protocol._payloads import FailedAttempt
from rescind.evidence._exception_utils import error_message, iter_causes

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


class _ToolTracebackFilter(logging.Filter):
    """Drops tracebacks of tool failures from the `temporalio.activity` logger. Other activities are unaffected."""

    def filter(self, record: logging.LogRecord) -> bool:
        """Shorten the record in place; never drop it."""
        error = record.exc_info[1] if record.exc_info else None
        if isinstance(error, ApplicationError) and any(
            isinstance(detail, FailedAttempt) for detail in error.details
        ):
            root = [cause for cause in iter_causes(error) if not isinstance(cause, CancelledError)][-1]
            if not isinstance(root, _BUG_TYPES):
                error_type = type(root).__name__
                text = error_message(root)
                if isinstance(root, ApplicationError):  # its `str` repeats the type
                    error_type = root.type or error_type
                    text = root.message
                message = " ".join(escape_control_characters(mask_text(text)).split())
                record.msg = f"{record.getMessage()}: {error_type}: {message}"
                record.args = ()
                record.exc_info = record.exc_text = None
        return True


TOOL_TRACEBACK_FILTER = _ToolTracebackFilter()
"""A single instance, so that adding it for each worker installs it once."""
