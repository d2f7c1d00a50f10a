"""Gives an `undoable` activity the timeouts and failures that Temporal would give it without a saga.

The step's activity has longer timeouts and unlimited attempts, so that there is time to record every outcome. The
worker therefore enforces the call's own limits, and builds the errors that the server would have reported.
"""

import dataclasses
import math
import time
from contextlib import suppress
from datetime import timedelta
from typing import Any

from temporalio import activity, exceptions
from temporalio.api.failure.v1 import Failure
from temporalio.converter import ActivitySerializationContext
from temporalio.exceptions import ApplicationError, RetryState, TimeoutType
from temporalio.service import RPCError

from rescind._core._timings import TIMINGS
from rescind._core.contract._tool import ATTEMPT_OVERHEAD
from rescind._core.protocol._payloads import FailedAttempt, ForwardInput
from rescind._core.protocol._states import RecordState
from rescind._core.worker.runtime._attempt import get_activity_state, get_client
from rescind._core.worker.runtime._failures import get_tool_error_type, permanent_error, truncated_message
from rescind.evidence._classification import StatedEvidence


def compute_close_time() -> float:
    """Return the monotonic time of the call's Schedule-To-Close timeout. Call this at the start of the attempt."""
    info = activity.info()
    total = _remove_overhead(info.schedule_to_close_timeout)
    elapsed = info.started_time - info.scheduled_time  # both by the server's clock
    return time.monotonic() + (total - elapsed).total_seconds() if total else math.inf


def get_info_overrides(params: ForwardInput, attempt: int) -> dict[str, Any]:
    """Return the fields of `activity.Info` as the activity would see them without a saga."""
    info = activity.info()
    policy = info.retry_policy
    return {
        "attempt": min(attempt, info.attempt),
        "start_to_close_timeout": _remove_overhead(info.start_to_close_timeout),
        "schedule_to_close_timeout": _remove_overhead(info.schedule_to_close_timeout),
        "heartbeat_timeout": info.heartbeat_timeout if params.has_own_heartbeats else None,
        "retry_policy": policy and dataclasses.replace(policy, maximum_attempts=params.tries or 0),
    }


async def fetch_unreported_failure(params: ForwardInput) -> ApplicationError:
    """Return the step's failure if its last attempt was ended by a timeout, a reset, a shutdown or the like."""
    failure = await fetch_last_failure()
    has_details = bool(failure.application_failure_info.details.payloads)  # as the wrapper's failures have
    is_sdk_failure = failure.HasField("application_failure_info") and not has_details
    cause = await decode_failure(failure) if is_sdk_failure else None
    if cause:
        error = permanent_error(truncated_message(cause), type=get_tool_error_type(cause))
        error.__cause__ = cause
        return error
    default = TimeoutType.HEARTBEAT if params.has_own_heartbeats else TimeoutType.START_TO_CLOSE
    return timeout_error(TimeoutType(failure.timeout_failure_info.timeout_type or default), None)


async def fetch_previous_error() -> BaseException | None:
    """Return the previous attempt's error, which Temporal makes the cause of a timeout."""
    failure = await fetch_last_failure() if activity.info().attempt > 1 else Failure()
    if failure.HasField("timeout_failure_info"):
        return await decode_failure(failure)
    # Leave out the wrapper's own failure.
    return await decode_failure(failure.cause) if failure.HasField("cause") else None


def build_serialization_context() -> ActivitySerializationContext:
    """Return the context in which a codec encodes the current activity's result or failure."""
    info = activity.info()
    return ActivitySerializationContext(
        namespace=info.namespace,
        workflow_id=info.workflow_id,
        workflow_type=info.workflow_type,
        activity_type=info.activity_type,
        activity_id=info.activity_id,
        activity_task_queue=info.task_queue,
        is_local=False,
    )


async def decode_failure(failure: Failure) -> BaseException | None:
    """Return the error in a failure of the current activity, or None if it cannot be decoded."""
    context = build_serialization_context()
    with suppress(Exception):  # the step must fail whatever the codec does
        return await get_client().data_converter.with_context(context).decode_failure(failure)
    return None


async def fetch_last_failure() -> Failure:
    """Return the failure of the current activity's previous attempt, or an empty one if that is unavailable."""
    info = activity.info()
    handle = get_client().get_workflow_handle(info.workflow_id or "", run_id=info.workflow_run_id)
    with suppress(RPCError, ValueError):  # the SDK cannot convert a status that it does not know
        description = await handle.describe(rpc_timeout=TIMINGS.attempt_describe_timeout)
        for pending in description.raw_description.pending_activities:
            if pending.activity_id == info.activity_id:
                return unwrap_server_failure(pending.last_failure)
    return Failure()


def unwrap_server_failure(failure: Failure) -> Failure:
    """Remove the server's "Failure exceeds size limit.", which wraps a pending activity's failure of over 4 KiB."""
    while failure.HasField("server_failure_info") and failure.HasField("cause"):
        failure = failure.cause
    return failure


def timeout_error(
    kind: TimeoutType, state: RecordState | None, *, is_last: bool = True, cause: BaseException | None = None
) -> ApplicationError:
    """Build a step failure whose cause is the `TimeoutError` that the server would report."""
    message = f"activity {kind.name.title().replace('_', '')} timeout"
    retry_state = RetryState.TIMEOUT if kind is TimeoutType.SCHEDULE_TO_CLOSE else None
    details = FailedAttempt(state=state, definite=state is RecordState.APPLIED, retry_state=retry_state)
    last = ""
    if retry_state and isinstance(cause, ApplicationError):
        last = f"; last error: {truncated_message(cause)}"
    error = ApplicationError(message + last, details, type="CallTimedOut", non_retryable=is_last)
    error.__cause__ = exceptions.TimeoutError(
        message, type=kind, last_heartbeat_details=get_activity_state().heartbeat_details
    )
    error.__cause__.__cause__ = cause
    return error


def is_non_retryable(error: Exception, params: ForwardInput) -> bool:
    """Return whether an activity's error is non-retryable, by its own flag or by the call's retry policy."""
    if isinstance(error, StatedEvidence):
        return False
    policy = activity.info().retry_policy
    # An eager attempt may come without its retry policy, so the input repeats the types.
    final_types = (policy.non_retryable_error_types or ()) if policy else params.final_types
    if get_tool_error_type(error) in final_types:
        return True
    return isinstance(error, ApplicationError) and error.non_retryable


def _remove_overhead(timeout: timedelta | None) -> timedelta | None:
    """Return the call's own timeout, to which the workflow has added `ATTEMPT_OVERHEAD`. An unset one stays unset."""
    return timeout and timeout - ATTEMPT_OVERHEAD
