"""How often a model request is retried: briefly while only a user waits, and for minutes once a step is applied.

A failed request rolls the saga back, so a rate limit of one minute would otherwise cancel a flight for a fee. The
workflow states its choice in the activity's retry policy, where `limit_retries` reads it. Replay does not compare that
policy.
"""

import time
from collections.abc import Generator
from contextlib import contextmanager
from datetime import timedelta

from temporalio import activity
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError

from rescind._core._timings import TIMINGS
from rescind._core.saga._saga import Saga, get_saga_context

PLAN_ATTEMPTS = 3
TURN_ATTEMPTS = 5
"""The attempts for a plan and for an agent's turn, without those that wait for a busy provider."""

MAX_DELAY = timedelta(seconds=30)

_LONG_ATTEMPTS = 15
"""`limit_retries` recognizes the long policy by this number, also in an activity that is already scheduled."""

_LAST_ATTEMPTS = 10
"""These always wait `MAX_DELAY`, so that a short `Retry-After` does not use up the attempts before the time."""


class ProviderBusyError(ApplicationError):
    """A rate limit, an overload, a lost connection or a timeout, which waiting may cure."""


def choose_retry_policy(attempts: int, saga: Saga | None) -> RetryPolicy:
    """Return the policy of a model request. A child saga counts as applied, because its parent may have steps."""
    context = get_saga_context(saga) if saga else None
    has_work = context and (
        context.parent
        or any(each.is_saga or (each.stands and each.changed) for each in context.steps.records)
    )
    return RetryPolicy(maximum_interval=MAX_DELAY, maximum_attempts=_LONG_ATTEMPTS if has_work else attempts)


@contextmanager
def limit_retries(attempts: int) -> Generator[None]:
    """Under the long policy, retry a busy provider until the time is up, and other errors only `attempts` times."""
    info = activity.info()
    started_at, failures = info.heartbeat_details or (time.time(), 0)
    try:
        yield
    except Exception as raised:
        if not info.retry_policy or info.retry_policy.maximum_attempts != _LONG_ATTEMPTS:
            raise
        error = raised if isinstance(raised, ApplicationError) else _to_application_error(raised)
        delay = error.next_retry_delay
        if isinstance(error, ProviderBusyError):
            # One timeout can be longer than the whole period, and is still retried once.
            is_final = info.attempt > 1 and time.time() - started_at >= TIMINGS.busy_model_seconds
            delay = MAX_DELAY if info.attempt >= _LONG_ATTEMPTS - _LAST_ATTEMPTS else delay
        else:
            failures += 1
            is_final = error.non_retryable or failures >= attempts
        activity.heartbeat(started_at, failures)
        raise ApplicationError(
            error.message,
            type=error.type,
            non_retryable=is_final,
            next_retry_delay=delay,
            category=error.category,
        ).with_traceback(raised.__traceback__) from None


def _to_application_error(error: Exception) -> ApplicationError:
    return ApplicationError(str(error), type=type(error).__name__)
