"""Keeps the attempts that made no call out of an activity's backoff.

Temporal derives the backoff from its own attempt number, which also grows while a task is turned away or waits for a
lock. The first real failure after such a wait would be retried minutes later, or exceed the call's total timeout.
"""

from collections.abc import Generator
from contextlib import contextmanager, suppress
from datetime import timedelta

from temporalio import activity
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError

from rescind._core.ledger._errors import LedgerUnavailable
from rescind._core.worker.runtime._attempt import counted_attempt_number, get_activity_state


def compute_retry_delay() -> float:
    """Return the seconds that the activity's retry policy waits after the attempts that count."""
    policy = activity.info().retry_policy or RetryPolicy()
    maximum_interval = policy.maximum_interval or 100 * policy.initial_interval  # Temporal's default
    delay = maximum_interval.total_seconds()
    with suppress(OverflowError):  # after very many attempts, the maximum applies
        growth = policy.backoff_coefficient ** (_count_attempts() - 1)
        delay = min(delay, policy.initial_interval.total_seconds() * growth)
    return delay


@contextmanager
def correct_backoff() -> Generator[None]:
    """Set the retry delay of a failure in the block to `compute_retry_delay()`, if Temporal's own would differ.

    A failure that is non-retryable, or already has a delay, is left as it is.
    """
    try:
        yield
    except (ApplicationError, LedgerUnavailable) as error:
        info = activity.info()
        failure = error
        if not isinstance(failure, ApplicationError):
            failure = ApplicationError(str(error), type=type(error).__name__)
        is_decided = failure.non_retryable or failure.next_retry_delay is not None
        if is_decided or info.retry_policy is None or _count_attempts() == info.attempt:
            raise
        raise ApplicationError(
            failure.message,
            *failure.details,
            type=failure.type,
            category=failure.category,
            next_retry_delay=timedelta(seconds=compute_retry_delay()),
        ).with_traceback(error.__traceback__) from error.__cause__


def _count_attempts() -> int:
    """Take the lower count: the ledger's continues after a workflow reset, and the worker's includes lock waits."""
    counted = counted_attempt_number()
    return max(1, min(counted, get_activity_state().recorded_attempts or counted))
