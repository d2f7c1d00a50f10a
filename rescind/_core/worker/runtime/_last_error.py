"""Carries the provider's last error through the attempts that only wait.

Temporal keeps one failure for a pending activity, shows it in the Web UI, and makes it the cause of a timeout. A step
without keys waits for most of its attempts, so that failure would rarely be the provider's.
"""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from temporalio import activity
from temporalio.exceptions import ApplicationError, ApplicationErrorCategory

from rescind._core.contract._errors import get_cause_message, truncate_text
from rescind._core.protocol._payloads import FailedUndo
from rescind._core.worker.runtime._existing_activities import decode_failure, fetch_last_failure
from rescind._core.worker.runtime._failures import TooLate

_WAIT_TYPES = ("InFlight", "LookupFailed", "TooLate")
"""The failure types of a wait. An attempt that made a call can also have one, which `_is_wait` tells by its cause."""

_OWN_TYPES = (*_WAIT_TYPES, "EffectRemains", "Overloaded", "WaitingForSaga")
"""Rescind's own failure types, which are never carried as the provider's error."""

_MAX_ERROR_CHARS = 500
"""The server drops the details of a pending failure of over 4 KiB."""


@asynccontextmanager
async def keep_last_error() -> AsyncGenerator[None]:
    """Put the previous attempt's error in front of a wait's message, and make it the cause. The type stays."""
    try:
        yield
    except ApplicationError as wait:
        if not _is_wait(wait) or activity.info().attempt <= 1:
            raise
        last = await fetch_call_error()
        if last is None:
            raise
        message = get_cause_message(last)
        kind = last.type if isinstance(last, ApplicationError) else None
        # A final wait has reached the call's deadline. As in Temporal, the step then fails with the call's error.
        if not wait.non_retryable:
            # The server's limit is in bytes.
            max_chars = _MAX_ERROR_CHARS if message.isascii() else _MAX_ERROR_CHARS // 3
            message = truncate_text(message, max_chars)
            if kind and any(isinstance(detail, FailedUndo) for detail in wait.details):
                # Drop the cause's traceback. It could make the server drop the details, which a repair needs.
                last = ApplicationError(message, type=kind)
            prefix = f"{kind}: " if kind else ""
            message = f"{prefix}{message}; {wait.message}"
        raise ApplicationError(
            message,
            *wait.details,
            type=wait.type,
            non_retryable=wait.non_retryable,
            next_retry_delay=wait.next_retry_delay,
            category=wait.category,
        ) from last


def _is_wait(failure: ApplicationError) -> bool:
    """Return whether the attempt only waited. A failure with a cause of its own, such as a lookup's error, keeps it."""
    has_own_error = not isinstance(failure.__cause__, TooLate | None)
    is_undo_wait = failure.type == "EffectRemains" and failure.category is ApplicationErrorCategory.BENIGN
    return (failure.type in _WAIT_TYPES or is_undo_wait) and not has_own_error


async def fetch_call_error() -> BaseException | None:
    """Return the provider's error or the timeout that the previous attempt ended with or carried, if any."""
    failure = await fetch_last_failure()
    if failure.HasField("timeout_failure_info"):
        failure.ClearField("cause")  # the cause is an earlier wait, so the chain would keep growing
    elif not failure.message or failure.application_failure_info.type.startswith("Ledger"):
        return None
    elif failure.HasField("cause"):
        # The outer failure is the wrapper's. If the error was masked, it has no cause and is used itself.
        failure = failure.cause
    if failure.application_failure_info.type in _OWN_TYPES:
        return None
    return await decode_failure(failure)
