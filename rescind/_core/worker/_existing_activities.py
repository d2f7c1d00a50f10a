"""Enforces the timeouts of an intercepted call, and reports failures as Temporal would.

The step's activity has longer timeouts and unlimited attempts, so that there is time to record every outcome.
"""

from __future__ import annotations

import asyncio
import dataclasses
import inspect
import json
import math
import re
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from pydantic import JsonValue
from pydantic_core import to_jsonable_python
from temporalio import activity, exceptions
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError, CancelledError, RetryState, TimeoutType
from temporalio.service import RPCError

from rescind._core._timings import TIMINGS
from rescind._core.adapters._declaration import get_adapter
from rescind._core.contract._models import Repeat
from rescind._core.contract._tool import ATTEMPT_OVERHEAD, AnyTool
from rescind._core.ledger._values import hash_text, resource_scope
from rescind._core.protocol._payloads import FailedAttempt, ForwardInput
from rescind._core.protocol._states import RecordState
from rescind._core.worker._attempt import get_heartbeat_details
from rescind._core.worker._failures import get_tool_error_type
from rescind._temporal_compat import create_thread_interrupter
from rescind.evidence._classification import NOTHING, UNKNOWN, StatedEvidence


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


class CallCancelled(StatedEvidence):
    """The forward function stopped because its activity was cancelled."""

    def __init__(self, *, has_started: bool) -> None:
        super().__init__(f"the activity was cancelled {'during' if has_started else 'before'} the call")
        self.evidence = UNKNOWN if has_started else NOTHING


class CancellationRelay:
    """Interrupts a forward function if Temporal would: once it has sent a heartbeat, or when its worker shuts down.

    A `Tool` is interrupted only if it is async, sends heartbeats, and can resolve the unknown outcome.
    """

    def __init__(self, tool: AnyTool, params: ForwardInput) -> None:
        self._adapter = get_adapter(tool)
        can_settle = tool.lookup is not None or tool.undo_if_unsure
        is_interruptible = (
            self._adapter.is_interruptible
            if self._adapter
            else can_settle and inspect.iscoroutinefunction(tool.forward)
        )
        self._is_enabled = is_interruptible and params.cancellable
        self._is_requested = self._is_listening = self._is_delivered = False
        self._interrupt: Callable[[], object] | None = None

    def on_cancel(self) -> None:
        """Handle the cancellation of the activity."""
        details = activity.cancellation_details()
        self._is_requested = True
        self._is_listening |= bool(self._adapter and details and details.worker_shutdown)
        self._deliver()

    def on_heartbeat(self) -> None:
        """Handle a heartbeat that the function sent itself."""
        self._is_listening = True
        self._deliver()

    def wrap(self, function: Callable[[Any], Any]) -> Callable[[Any], Any]:
        """Return the function in a form that raises `CallCancelled` if a cancellation stops it."""
        if inspect.iscoroutinefunction(function):
            return self._wrap_async(function)
        allow_interrupts, raise_in_thread = create_thread_interrupter()

        def run_in_thread(argument: object) -> Any:
            with self._interrupt_with(lambda: raise_in_thread(CancelledError)), allow_interrupts():
                return function(argument)

        return run_in_thread

    def _wrap_async(self, function: Callable[[Any], Any]) -> Callable[[Any], Any]:
        async def run(argument: object) -> Any:
            task = asyncio.current_task()
            assert task is not None  # noqa: S101  (a coroutine runs in a task)
            try:
                with self._interrupt_with(task.cancel):
                    return await function(argument)
            finally:
                if self._is_delivered:
                    task.uncancel()

        return run

    @contextmanager
    def _interrupt_with(self, interrupt: Callable[[], object]) -> Generator[None]:
        if self._is_enabled and self._is_requested:
            raise CallCancelled(has_started=False)
        self._interrupt = interrupt
        try:
            yield
        except (asyncio.CancelledError, CancelledError):
            if not activity.is_cancelled():
                raise
            raise CallCancelled(has_started=True) from None
        finally:
            self._interrupt = None

    def _deliver(self) -> None:
        interrupt = self._interrupt
        if (
            interrupt
            and self._is_enabled
            and self._is_requested
            and self._is_listening
            and not self._is_delivered
        ):
            self._is_delivered = True
            interrupt()


POSSIBLE_DUPLICATE_MESSAGE = (
    "an earlier attempt has an unknown outcome, so the step may have taken effect twice"
)


def choose_repeat(tool: AnyTool, *, has_own_heartbeats: bool) -> Repeat:
    """Return the rule that the ledger enforces. `DEDUPLICATED` admits a retry immediately."""
    if tool.repeats is not Repeat.LOOKED_UP:
        return tool.repeats
    adapter = get_adapter(tool)
    is_unstated = adapter is not None and adapter.declared.is_idempotence_unknown
    keeps_temporal_retries = is_unstated and has_own_heartbeats and not tool.late_for
    is_prompt = tool.retry_in_flight or is_idempotent(tool) or keeps_temporal_retries
    return Repeat.DEDUPLICATED if is_prompt else Repeat.LOOKED_UP


def can_duplicate(tool: AnyTool, repeat: Repeat) -> bool:
    """Return whether retries under this rule can repeat the effect."""
    return repeat is Repeat.DEDUPLICATED and not is_idempotent(tool)


def is_idempotent(tool: AnyTool) -> bool:
    """Return whether the author stated that a retry cannot repeat the effect."""
    adapter = get_adapter(tool)
    if adapter and "repeat" not in adapter.declared.options:
        return adapter.declared.idempotent is True
    return tool.repeats is Repeat.DEDUPLICATED


ID_PREFIX = "id:"
"""Marks the fingerprint of a result with an ID, which the ledger compares across workflow IDs without `acts_on`."""

_ID_FIELD = re.compile(r"(?:^|_)(?:id|ref|reference|number)$|I[dD]$")
_TOKEN = re.compile(r"(?=.*[A-Za-z])\S{5,200}")
_WORD = re.compile(r"[^\W_]+")

_Scalar = str | int | float


@dataclass(frozen=True)
class CompletedCall:
    """A call that used no idempotency key. `derive_undo_arguments` is None if the undo never receives the result."""

    arguments: JsonValue
    value: JsonValue
    derive_undo_arguments: Callable[[], Sequence[Any]] | None
    has_lookup: bool
    is_idempotent: bool

    def compute_fingerprint(self) -> str | None:
        """Hash the return value, or return None if an equal call has an effect of its own, as a counter's has."""
        given = {value for _, value in _iter_scalars(self.arguments)}
        returned = [(field, value) for field, value in _iter_scalars(self.value) if value not in given]
        passed = self._collect_undo_values() if returned else set[_Scalar]()
        names = {value for value in given if isinstance(value, str)} or given
        needs_result = passed.isdisjoint(names)  # then only the result can tell the undo what to remove
        words = {word for name in given for word in _WORD.findall(str(name))[-1:]}
        ids = {
            repr(value)
            for field, value in returned
            if (needs_result and value in passed)
            or self._is_id(field, value, words, is_passed=value in passed)
        }
        if ids:  # the rest of the result may differ, such as `created=False`
            return ID_PREFIX + hash_text(json.dumps([resource_scope.get(), sorted(ids)]))
        if self.has_lookup or any(value in passed for _, value in returned):
            return hash_text(json.dumps(self.value, sort_keys=True))
        return None

    def _is_id(self, field: str, value: _Scalar, argument_words: set[str], *, is_passed: bool) -> bool:
        is_token = isinstance(value, str) and bool(_TOKEN.fullmatch(value))
        is_derived = is_token and not argument_words.isdisjoint(_WORD.findall(str(value)))
        is_opaque = is_token and any(map(str.isdigit, str(value)))
        is_named = bool(_ID_FIELD.search(field))
        if is_passed:
            return is_named or is_derived or is_opaque
        if field and not is_named:
            return False
        # Equal arguments always yield an equal derived name, so the declaration must show that a call is not additive.
        return (self.has_lookup or self.is_idempotent) if is_derived else is_named or is_opaque

    def _collect_undo_values(self) -> set[_Scalar]:
        if self.derive_undo_arguments:
            with suppress(Exception):  # the undo reports an error in `undo_args`
                arguments = to_jsonable_python(self.derive_undo_arguments(), serialize_unknown=True)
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
