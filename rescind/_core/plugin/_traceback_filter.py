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
        if not isinstance(error, ApplicationError):
            return True
        is_tool_failure = any(isinstance(detail, FailedAttempt) for detail in error.details)
        if not is_tool_failure:
            return True
        causes = [cause for cause in iter_causes(error) if not isinstance(cause, CancelledError)]
        root_cause = causes[-1]
        if not isinstance(root_cause, _BUG_TYPES):
            _replace_traceback(record, root_cause)
        return True


def _replace_traceback(record: logging.LogRecord, error: BaseException) -> None:
    """Remove the record's traceback, and append the error's type and masked message on the same line."""
    error_type = type(error).__name__
    text = error_message(error)
    if isinstance(error, ApplicationError):  # its `str` repeats the type
        error_type = error.type or error_type
        text = error.message
    message = " ".join(escape_control_characters(mask_text(text)).split())
    record.msg = f"{record.getMessage()}: {error_type}: {message}"
    record.args = ()
    record.exc_info = None
    record.exc_text = None


TOOL_TRACEBACK_FILTER = _ToolTracebackFilter()
"""A single instance, so that adding it for each worker installs it once."""
