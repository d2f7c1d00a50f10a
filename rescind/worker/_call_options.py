"""Enforces the timeouts of an intercepted call, and reports failures as Temporal would.

The step's activity has longer timeouts and unlimited attempts, so that there is time to record every outcome.
"""

from __future__ import annotations

import dataclasses
import math
import time
from contextlib import suppress
from datetime import timedelta
from typing import Any

from temporalio import activity, exceptions
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError, RetryState, TimeoutType
from temporalio.service import RPCError

from rescind.contract._tool import ATTEMPT_OVERHEAD
from rescind.evidence._classification import StatedEvidence
from rescind.protocol._payloads import FailedAttempt, ForwardInput
from rescind.protocol._states import RecordState
from rescind.worker._failures import get_tool_error_type
from rescind.worker._heartbeats import get_heartbeat_details

_DESCRIBE_TIMEOUT = timedelta(seconds=2)


class CallOptions:
    """The options that the workflow passed to `execute_activity`. Create this at the start of the attempt."""

    def __init__(self, params: ForwardInput) -> None:
        self._params, self._info = params, activity.info()
        total = _remove_overhead(self._info.schedule_to_close_timeout)
        elapsed = self._info.started_time - self._info.scheduled_time  # both by the server's clock
        self._closes_at = (
            time.monotonic() + (total - elapsed).total_seconds()
            if total and params.has_total_timeout
            else math.inf
        )

    @property
    def seconds_left(self) -> float:
        """The time until the Schedule-To-Close timeout."""
        return self._closes_at - time.monotonic()

    def get_info_overrides(self, attempt: int) -> dict[str, Any]:
        """Return the fields of `activity.Info` as the activity would see them without a saga."""
        info, policy = self._info, self._info.retry_policy
        return {
            "activity_type": info.activity_type.removesuffix(".step"),
            "attempt": min(attempt, info.attempt),
            "start_to_close_timeout": _remove_overhead(info.start_to_close_timeout),
            "schedule_to_close_timeout": _remove_overhead(info.schedule_to_close_timeout),
            "heartbeat_timeout": info.heartbeat_timeout if self._params.beats_itself else None,
            "retry_policy": policy and dataclasses.replace(policy, maximum_attempts=self._params.tries or 0),
        }

    def has_time_for_retry(self, delay: float | None) -> bool:
        """Return whether the next attempt would start before the Schedule-To-Close timeout."""
        if delay is None:
            policy = self._info.retry_policy or RetryPolicy()
            delay = (policy.maximum_interval or 100 * policy.initial_interval).total_seconds()
            with suppress(OverflowError):
                growth = policy.backoff_coefficient ** (self._info.attempt - 1)
                delay = min(delay, policy.initial_interval.total_seconds() * growth)
        return delay < self.seconds_left

    async def fetch_timeout_type(self) -> TimeoutType:
        """Return which timeout ended the previous attempt, which reported no outcome."""
        info = self._info
        if not self._params.beats_itself:
            return TimeoutType.START_TO_CLOSE
        handle = activity.client().get_workflow_handle(info.workflow_id or "", run_id=info.workflow_run_id)
        with suppress(RPCError):
            description = await handle.describe(rpc_timeout=_DESCRIBE_TIMEOUT)
            for pending in description.raw_description.pending_activities:
                kind = pending.last_failure.timeout_failure_info.timeout_type
                if pending.activity_id == info.activity_id and kind:
                    return TimeoutType(kind)
        return TimeoutType.HEARTBEAT


def timeout_error(kind: TimeoutType, state: RecordState | None, *, is_last: bool = True) -> ApplicationError:
    """Build a step failure whose cause is the `TimeoutError` that the server would report."""
    message = f"activity {kind.name.title().replace('_', '')} timeout"
    retry_state = RetryState.TIMEOUT if kind is TimeoutType.SCHEDULE_TO_CLOSE else None
    details = FailedAttempt(state=state, definite=state is RecordState.APPLIED, retry_state=retry_state)
    error = ApplicationError(message, details, type="CallTimedOut", non_retryable=is_last)
    error.__cause__ = exceptions.TimeoutError(
        message, type=kind, last_heartbeat_details=get_heartbeat_details()
    )
    return error


def is_definite_failure(error: Exception) -> bool:
    """Return whether an activity's error is non-retryable, by its own flag or by the call's retry policy."""
    if isinstance(error, StatedEvidence):
        return False
    final_types = (activity.info().retry_policy or RetryPolicy()).non_retryable_error_types or ()
    return get_tool_error_type(error) in final_types or (
        isinstance(error, ApplicationError) and error.non_retryable
    )


def _remove_overhead(timeout: timedelta | None) -> timedelta | None:
    return timeout and timeout - ATTEMPT_OVERHEAD
