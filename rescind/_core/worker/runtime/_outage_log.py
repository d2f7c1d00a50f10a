"""Logs an outage of the ledger, Temporal or a lookup once, instead of once for each attempt that it fails.

Each worker logs the cause once with its traceback. It then logs one line every 30 seconds, and a last line when the
call succeeds again.

The SDK's own record of each failed attempt is lowered to DEBUG by a log filter. `ApplicationErrorCategory.BENIGN`
would do that too, but would also remove the failures from the SDK's metrics and change what histories store.
"""

import logging
import math
import time
from collections.abc import Generator
from contextlib import contextmanager

from temporalio import activity
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._errors import LedgerBehind, LedgerUnavailable
from rescind._core.protocol._formatting import escape_control_characters
from rescind._core.protocol._payloads import FailedAttempt
from rescind._core.worker.runtime._failures import truncated_message

OUTAGE_LOGGER = logging.getLogger(__name__)

_LOGGED_ATTRIBUTE = "_rescind_is_logged"

_MAX_GAP_SECONDS = 600
"""A failure after this long without one begins a new outage. The earlier one may have ended unobserved."""

_OUTAGE_ERRORS = (LedgerUnavailable, LedgerBehind, RPCError)

OUTAGE_STATUSES = (
    RPCStatusCode.UNAVAILABLE,
    RPCStatusCode.DEADLINE_EXCEEDED,
    RPCStatusCode.RESOURCE_EXHAUSTED,
    RPCStatusCode.CANCELLED,
)
"""These affect more than logs. The sweeper, `resume` and `_wakeups.py` also recognize Temporal's outages by them."""


class OutageLog:
    """Logs the first failure of `subject` with its traceback, then a line at intervals, and the end."""

    def __init__(self, subject: str) -> None:
        self._subject = subject
        self._failed_calls = set[str]()
        self._count = 0
        self._started_at = self._failed_at = self._logged_at = -math.inf

    def record_failure(self, error: BaseException, call: str = "") -> None:
        """Count a failure of the named kind of call, and log it if a line is due."""
        now = time.monotonic()
        line = f"{type(error).__name__}: {truncated_message(error)}"
        cause = escape_control_characters(" ".join(line.split()))
        gap = now - self._failed_at
        vars(error)[_LOGGED_ATTRIBUTE] = True  # lets `lower_outage_record` recognize the error
        self._failed_at = now
        self._count += 1
        if not self._failed_calls or gap > _MAX_GAP_SECONDS:
            self._failed_calls = set()
            self._count = 1
            self._started_at = now
            self._logged_at = now
            # Omit the traceback if the last failure was recent. A lookup that fails for one order and works for the
            # others begins a new outage at each retry.
            trace = error if gap > TIMINGS.outage_log_seconds else None
            OUTAGE_LOGGER.warning("%s is unavailable: %s", self._subject, cause, exc_info=trace)
        elif now - self._logged_at >= TIMINGS.outage_log_seconds:
            self._logged_at = now
            OUTAGE_LOGGER.warning(
                "%s is still unavailable after %s: %s", self._subject, self._summarize(), cause
            )
        self._failed_calls.add(call)

    def record_success(self, call: str = "") -> None:
        """End the outage if this kind of call has failed in it.

        The success of another kind proves nothing. For example, a paused ledger still serves reads.
        """
        if call in self._failed_calls:
            self._failed_calls.clear()
            OUTAGE_LOGGER.warning("%s is available again after %s.", self._subject, self._summarize())

    def _summarize(self) -> str:
        return f"{time.monotonic() - self._started_at:.0f} s (failed calls: {self._count})"


_TEMPORAL = OutageLog("Temporal")


def create_lookup_log(tool: str) -> OutageLog:
    """Return a new log for the outages of a tool's lookup."""
    return OutageLog(f"The lookup of {format_tool_name(tool)}")


@contextmanager
def log_temporal_outage() -> Generator[None]:
    """Log an outage of Temporal that one of Rescind's activities meets in the block.

    A step wraps the application's errors, so an `RPCError` that arrives here comes from Rescind's own call.
    """
    activity_type = activity.info().activity_type
    try:
        yield
    except RPCError as error:
        if error.status in (*OUTAGE_STATUSES, RPCStatusCode.UNKNOWN):  # a reset connection gives UNKNOWN
            _TEMPORAL.record_failure(error, activity_type)
        raise
    _TEMPORAL.record_success(activity_type)


def lower_outage_record(record: logging.LogRecord) -> bool:
    """Filter the SDK's and stamina's logs: lower to DEBUG the record of a retry whose cause an `OutageLog` has."""
    is_ledger_retry = getattr(record, "stamina.caused_by", "").startswith("LedgerUnavailable(")
    if is_ledger_retry or _is_waiting_for_outage(record.exc_info[1] if record.exc_info else None):
        record.levelno = logging.DEBUG
        record.levelname = "DEBUG"
        return logging.getLogger(record.name).isEnabledFor(logging.DEBUG)
    return True


def _is_waiting_for_outage(error: BaseException | None) -> bool:
    """Return whether an attempt will be retried, and failed only because of an outage that is already logged."""
    if isinstance(error, ApplicationError):
        if error.non_retryable:
            return False
        # A verification that is to be repeated has a cause only if the lookup or the ledger has failed.
        if error.type == "LookupFailed" or (error.type == "EffectRemains" and error.__cause__):
            return any(isinstance(detail, FailedAttempt) for detail in error.details)
    # Anything else that was raised while an outage was being handled is a bug, and keeps its traceback.
    if not isinstance(error, (ApplicationError, *_OUTAGE_ERRORS)):
        return False
    chain: list[BaseException] = [error]
    for each in chain:  # grows while it is read
        chain += [
            cause for cause in (each.__cause__, each.__context__) if cause is not None and cause not in chain
        ]
    return any(isinstance(each, _OUTAGE_ERRORS) and _LOGGED_ATTRIBUTE in vars(each) for each in chain)
