"""The worker's side of a workflow's own call to a compensation, which `_call_as_undo.py` runs as a step's undo.

The call keeps the retries, timeouts and errors that it would have as a plain activity. A cancellation is hidden from
the compensation, so that a running attempt finishes.
"""

import math
import time
from datetime import timedelta
from typing import Any

from pydantic import JsonValue
from temporalio import activity
from temporalio.exceptions import ApplicationError, RetryState, TimeoutType

from rescind._core.adapters._activity_context import override_info
from rescind._core.adapters._step_kind import is_remote_tool
from rescind._core.contract._models import Receipt, Restoration
from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._payloads import ForwardInput, UndoInput
from rescind._core.protocol._saga_activities import CallOptions
from rescind._core.protocol._states import RecordState
from rescind._core.worker.runtime import _existing_activities, _runtime
from rescind._core.worker.runtime._attempt import counted_attempt_number
from rescind._core.worker.runtime._backoff import compute_retry_delay
from rescind._core.worker.runtime._existing_activities import fetch_previous_error, timeout_error
from rescind._core.worker.runtime._failures import to_application_error
from rescind._core.worker.runtime._response_bodies import to_cause_with_body
from rescind._core.worker.undo._undo_calls import UndoCalls
from rescind._temporal_compat import hide_activity_cancellation
from rescind.evidence import Evidence


class ExplicitUndoCalls(UndoCalls):
    """Calls the compensation with the call's options. Lookups share the call's timeout, as they do for a step.

    The worker enforces the limit on attempts and the Schedule-To-Close timeout, because neither may end a
    running compensation or its verification.

    Attributes:
        _as_step: The call as a step's input, the form that `worker/runtime/_existing_activities.py` takes.
        _closes_at: When the call's Schedule-To-Close timeout ends, by `time.monotonic`.
        _call_ends_at: When the timeout of the latest compensation or lookup ends, by the same clock.
        _attempts: The number of this call's attempts so far. `find_expired_limit` sets it.
    """

    def __init__(
        self, tool: AnyTool, runtime: _runtime.WorkerRuntime, params: UndoInput, options: CallOptions
    ) -> None:
        info = activity.info()
        timeout = _runtime.get_call_timeout(tool)
        tool = tool.model_copy(update={"undo_timeout": timeout})
        super().__init__(tool, runtime, params, _runtime.compute_attempt_deadline(timeout))
        self._as_step = ForwardInput.model_validate({**dict(params), **dict(options), "request": None})
        self._options = options
        self._max_attempts = options.tries or math.inf
        total = options.schedule_to_close
        elapsed = info.started_time - info.scheduled_time
        self._closes_at = time.monotonic() + (total - elapsed).total_seconds() if total else math.inf
        if total:  # the whole wait for the provider's delay could leave no time for the repeat
            self.max_repeat_delay = total.total_seconds() / 2
        self._call_ends_at = math.inf
        self._attempts = 0

    async def find_expired_limit(self, recorded_attempts: int) -> ApplicationError | None:
        """Return the failure to report if the call has no time left, or its last attempt never reported."""
        # The ledger also counts earlier calls.
        self._attempts = min(recorded_attempts, counted_attempt_number())
        if time.monotonic() >= self._closes_at:
            cause = await fetch_previous_error()
            return timeout_error(TimeoutType.SCHEDULE_TO_CLOSE, RecordState.UNDOING, cause=cause)
        if self._attempts > self._max_attempts:
            return await _existing_activities.fetch_unreported_failure(self._as_step)
        return None

    async def wait_for_lookup(self, error: Exception, *, is_optional: bool = False) -> None:
        """See base class. The wait must not use up a Schedule-To-Close timeout that the compensation needs."""
        if not (is_optional and self._options.schedule_to_close):
            await super().wait_for_lookup(error, is_optional=is_optional)

    async def compensate(
        self, receipt: Receipt[Any, Any], arguments: list[JsonValue] | None, attempt: int
    ) -> Restoration:
        """See base class."""
        options = self._options
        info = _existing_activities.get_info_overrides(self._as_step, self._attempts)
        info["schedule_to_close_timeout"] = (
            options.schedule_to_close or activity.info().schedule_to_close_timeout
        )
        info["activity_id"] = options.activity_id or activity.info().activity_id
        with override_info(info), hide_activity_cancellation():
            return await super().compensate(receipt, arguments, attempt)

    async def to_failure(self, error: Exception, retry_after: float | None) -> ApplicationError:
        """Return the attempt's failure, which is final if the call's options allow no retry."""
        now = time.monotonic()
        is_definite = _existing_activities.is_non_retryable(error, self._as_step)
        is_last = is_definite or self._attempts >= self._max_attempts
        delay = compute_retry_delay() if retry_after is None else retry_after
        is_out_of_time = not is_last and now + delay >= self._closes_at
        can_retry = not (is_last or is_out_of_time)
        # Report the call's own timeout as Temporal would. An earlier `TimeoutError` comes from the compensation's code.
        if type(error) is TimeoutError and (now >= self._call_ends_at or is_remote_tool(self.tool.name)):
            is_total = is_out_of_time or now >= self._closes_at
            kind = TimeoutType.SCHEDULE_TO_CLOSE if is_total else TimeoutType.START_TO_CLOSE
            cause = None if can_retry else await fetch_previous_error()
            return timeout_error(kind, RecordState.UNDOING, is_last=not can_retry, cause=cause)
        evidence = Evidence(nothing_happened=False, try_again=can_retry, retry_after=retry_after)
        retry_state = RetryState.TIMEOUT if is_out_of_time else None
        failure = to_application_error(error, evidence, RecordState.UNDOING, retry_state=retry_state)
        failure.__cause__ = to_cause_with_body(error)
        return failure

    def _next_timeout(self) -> timedelta:
        limit = super()._next_timeout()
        self._call_ends_at = time.monotonic() + limit.total_seconds()
        return limit
