"""What only an existing activity needs: Temporal's timeouts and failures, and the identity of its effect.

The step's activity has longer timeouts and unlimited attempts, so that there is time to record every outcome.
"""

from __future__ import annotations

import dataclasses
import json
import math
import re
import time
from collections.abc import Iterator
from contextlib import suppress
from datetime import timedelta
from typing import Any

from pydantic import JsonValue
from pydantic_core import to_jsonable_python
from temporalio import activity, exceptions
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError, RetryState, TimeoutType
from temporalio.service import RPCError

from rescind._core._timings import TIMINGS
from rescind._core.adapters._step_kind import CompletedCall
from rescind._core.contract._tool import ATTEMPT_OVERHEAD
from rescind._core.ledger._values import hash_text, resource_scope
from rescind._core.protocol._payloads import FailedAttempt, ForwardInput
from rescind._core.protocol._states import RecordState
from rescind._core.worker._attempt import get_activity_state
from rescind._core.worker._failures import get_tool_error_type
from rescind.evidence._classification import StatedEvidence

ID_PREFIX = "id:"
"""Marks the fingerprint of a result with an ID, which the ledger compares across workflow IDs without `acts_on`."""

_ID_FIELD = re.compile(r"(?:^|_)(?:id|ref|reference|number)$|I[dD]$")
_TOKEN = re.compile(r"(?=.*[A-Za-z])\S{5,200}")
_WORD = re.compile(r"[^\W_]+")

_Scalar = str | int | float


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
        "activity_type": info.activity_type.removesuffix(".step"),
        "attempt": min(attempt, info.attempt),
        "start_to_close_timeout": _remove_overhead(info.start_to_close_timeout),
        "schedule_to_close_timeout": _remove_overhead(info.schedule_to_close_timeout),
        "heartbeat_timeout": info.heartbeat_timeout if params.beats_itself else None,
        "retry_policy": policy and dataclasses.replace(policy, maximum_attempts=params.tries or 0),
    }


def compute_retry_delay() -> float:
    """Return the seconds that the call's retry policy waits after this attempt."""
    info = activity.info()
    policy = info.retry_policy or RetryPolicy()
    delay = (policy.maximum_interval or 100 * policy.initial_interval).total_seconds()
    with suppress(OverflowError):
        growth = policy.backoff_coefficient ** (info.attempt - 1)
        delay = min(delay, policy.initial_interval.total_seconds() * growth)
    return delay


async def fetch_timeout_type(params: ForwardInput) -> TimeoutType:
    """Return which timeout ended the previous attempt, which reported no outcome."""
    info = activity.info()
    if not params.beats_itself:
        return TimeoutType.START_TO_CLOSE
    handle = activity.client().get_workflow_handle(info.workflow_id or "", run_id=info.workflow_run_id)
    with suppress(RPCError):
        description = await handle.describe(rpc_timeout=TIMINGS.attempt_describe_timeout)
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
        message, type=kind, last_heartbeat_details=get_activity_state().heartbeat_details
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


def compute_fingerprint(call: CompletedCall) -> str | None:
    """Hash the return value, or return None if an equal call has an effect of its own, as a counter's has."""
    given = {value for _, value in _iter_scalars(call.arguments)}
    returned = [(field, value) for field, value in _iter_scalars(call.value) if value not in given]
    passed = _collect_undo_values(call) if returned else set[_Scalar]()
    names = {value for value in given if isinstance(value, str)} or given
    needs_result = passed.isdisjoint(names)  # then only the result can tell the undo what to remove
    words = {word for name in given for word in _WORD.findall(str(name))[-1:]}
    ids = {
        repr(value)
        for field, value in returned
        if (needs_result and value in passed) or _is_id(call, field, value, words, is_passed=value in passed)
    }
    if ids:  # the rest of the result may differ, such as `created=False`
        return ID_PREFIX + hash_text(json.dumps([resource_scope.get(), sorted(ids)]))
    if call.has_lookup or any(value in passed for _, value in returned):
        return hash_text(json.dumps(call.value, sort_keys=True))
    return None


def _is_id(
    call: CompletedCall, field: str, value: _Scalar, argument_words: set[str], *, is_passed: bool
) -> bool:
    is_token = isinstance(value, str) and bool(_TOKEN.fullmatch(value))
    is_derived = is_token and not argument_words.isdisjoint(_WORD.findall(str(value)))
    is_opaque = is_token and any(map(str.isdigit, str(value)))
    is_named = bool(_ID_FIELD.search(field))
    if is_passed:
        return is_named or is_derived or is_opaque
    if field and not is_named:
        return False
    # Equal arguments always yield an equal derived name, so the declaration must show that a call is not additive.
    return (call.has_lookup or call.is_idempotent) if is_derived else is_named or is_opaque


def _collect_undo_values(call: CompletedCall) -> set[_Scalar]:
    if call.derive_undo_arguments:
        with suppress(Exception):  # the undo reports an error in `undo_args`
            arguments = to_jsonable_python(call.derive_undo_arguments(), serialize_unknown=True)
            return {value for _, value in _iter_scalars(arguments)}
    return set()


def _iter_scalars(value: JsonValue, field: str = "") -> Iterator[tuple[str, _Scalar]]:
    """Yield the numbers and non-empty strings in a value, each with the name of its field."""
    if isinstance(value, dict):
        for name, item in value.items():
            yield from _iter_scalars(item, name)
    elif isinstance(value, list):
        for item in value:
            yield from _iter_scalars(item, field)
    elif value is not None and value != "" and not isinstance(value, bool):
        yield field, value
