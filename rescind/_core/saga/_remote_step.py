"""Calls to workers without the plugin.

Such a worker cannot write to the ledger, so the workflow does the work of a step's forward activity in three parts:

1. `_record_begin` records the attempt with an activity, together with the time for which it may be in flight.
2. `_send` makes the application's call, with its arguments unchanged.
3. `_record_outcome` records the result or the error with another activity.

`RemoteStep.run` calls `Saga.step`, and sets the context variable `start_forward` first. When `Saga.step` starts the
forward activity, `_outbound.py` therefore runs `_execute` in its place, which has these three parts.

The workflow sees only the error of a call's last attempt. That error proves nothing about earlier attempts, so most
rules below ask whether the call could have had any. Without proof, the outcome is recorded as unknown.

A declaration lists the error types that mean "this attempt had no effect": `rejected` ones are never retried, and
`refused` ones may be. `RemoteStep` draws four separate conclusions from a call's error:

| Member | Conclusion |
|---|---|
| `_classify` | The error alone proves that the call had no effect, which is the outcome `REFUSED`. |
| `_rejected_event_id` | The call had no effect, provided that this was its first attempt. |
| `_failed_event_id` | No request is still on its way, provided that this was the first attempt. |
| `_has_failed_definitely` | The step fails, even if a lookup finds an effect. |

`rescind.RemoteCall` makes the calls of the step's compensation and lookup, with the step's headers.
"""

import asyncio
import dataclasses
from base64 import b64decode
from collections.abc import Callable, Collection, Generator, Mapping
from datetime import timedelta
from typing import Any, NoReturn

from pydantic import JsonValue
from pydantic_core import to_json
from temporalio import exceptions, workflow
from temporalio.api.common.v1 import Payload
from temporalio.common import RawValue, RetryPolicy
from temporalio.exceptions import (
    ActivityError,
    ApplicationError,
    NexusOperationError,
    RetryState,
    TimeoutType,
)
from temporalio.worker import StartActivityInput, StartNexusOperationInput, WorkflowOutboundInterceptor
from temporalio.workflow import NexusOperationHandle

from rescind._core._timings import TIMINGS
from rescind._core.adapters._activity_context import FIRST_RUN_PREFIX
from rescind._core.adapters._decline_advice import OwnError, describe_for_advice
from rescind._core.adapters._declines import (
    CallError,
    describe_call_error,
    is_inconclusive,
    quotes_lost_response,
)
from rescind._core.adapters._encoding import decode_value, encode_value
from rescind._core.adapters._remote import RemoteDeclaration
from rescind._core.adapters._result_checks import ReturnedFailure, find_returned_failure
from rescind._core.contract._errors import SagaRefused, StepFailed, get_failure_type, truncate_and_escape
from rescind._core.contract._sensitive import find_names_in_values, find_secrets, mask_text
from rescind._core.protocol._keys import provider_key
from rescind._core.protocol._payloads import (
    MAX_PAYLOAD_BYTES,
    FailedAttempt,
    ForwardInput,
    StepRef,
    StepResult,
)
from rescind._core.protocol._remote_calls import (
    FINISH_REMOTE_ACTIVITY,
    REMOTE_CALL_WORKFLOW,
    STEP_KEY_HEADER,
    BeginRemoteInput,
    BeginRemoteResult,
    FinishRemoteInput,
    RemoteCallInput,
    RemoteCallResult,
)
from rescind._core.protocol._states import RecordState
from rescind._core.saga._cancellation import await_shielded, raise_if_evicted
from rescind._core.saga._forwarded_headers import NEXUS_HEADER_ENCODING, forwarded_headers
from rescind._core.saga._intercepted_call import start_forward
from rescind._core.saga._patches import Marker
from rescind._core.saga._saga import Saga, get_saga_context
from rescind._core.saga._scheduling import make_activity_error, start_internal_activity
from rescind._core.saga._state import sensitive_in_call
from rescind.evidence._classification import AttemptOutcome
from rescind.evidence._exception_utils import error_message, iter_causes


class RemoteStep:
    """One call to a remote activity or Nexus operation. `outbound` sends calls without making them steps.

    Attributes:
        operation_token: The token of an asynchronous Nexus operation, once it has started.

    Raises:
        SagaRefused: The call does not fit its declaration or has no Schedule-To-Close timeout.
    """

    def __init__(
        self,
        declared: RemoteDeclaration,
        call: StartActivityInput | StartNexusOperationInput[Any, Any],
        target: str,
        outbound: WorkflowOutboundInterceptor,
    ) -> None:
        if not call.schedule_to_close_timeout:
            raise SagaRefused(
                f"{declared.name} was not started: without a deadline, recovery could never tell that a remote call "
                "has ended. Pass schedule_to_close_timeout to the call"
            )
        self._declared = declared
        self._call = call
        self._outbound = outbound
        self._timeout = call.schedule_to_close_timeout
        self._activity = call if isinstance(call, StartActivityInput) else None  # None for a Nexus operation
        args = call.args if isinstance(call, StartActivityInput) else [call.input]
        call_id = self._activity.activity_id if self._activity else None
        self._request = declared.build_request(args, target, call_id, workflow.payload_converter())
        self._sensitive = find_names_in_values(tuple(declared.parameters), args)
        # What the call has raised. The properties below describe this error, and `run` raises it to the caller.
        self._error: BaseException | None = None
        self._sent_after_event_id = 0
        self.operation_token: str | None = None

    async def run(self, saga: Saga) -> Any:
        """Return the call's result, or raise the error that it would raise without a saga."""

        def start(forward: StartActivityInput) -> asyncio.Task[StepResult]:
            """Return a task in place of the handle of `forward`, the activity that `Saga.step` is starting."""
            if self._activity:  # the activity that records the step also records its priority
                get_saga_context(saga).steps.set_placement(
                    forward.args[0].step, None, self._activity.priority
                )
                forward = dataclasses.replace(forward, priority=self._activity.priority)
            return asyncio.create_task(self._execute(forward))

        start_forward.set(start)
        sensitive_in_call.set(self._sensitive)
        declared = self._declared
        call = self._call
        hint = call.ret_type if isinstance(call, StartActivityInput) else call.output_type
        try:
            result = await saga.step(declared.tool, self._request, ask=declared.ask)
        except (StepFailed, asyncio.CancelledError) as failure:
            raise_if_evicted()
            if returned := find_returned_failure(failure):
                return decode_value(returned["value"], hint, workflow.payload_converter())
            if self._error is None:
                raise
            raise self._error from self._error.__cause__
        return decode_value(result.value, hint, workflow.payload_converter())

    async def _execute(self, forward: StartActivityInput) -> StepResult:
        """Take the place of the step's forward activity. Like that activity, fail only with `ActivityError`."""
        params: ForwardInput = forward.args[0]
        self._error = None  # past a pivot, an operator can have a failed call made again
        began = await self._record_begin(forward)
        if began.state is not RecordState.INTENDED:  # the step was applied before a reset
            return began
        task = asyncio.current_task()
        if task and task.cancelling():  # the SDK drops a cancellation if the activity succeeds
            await self._fail(params, began, exceptions.CancelledError(), AttemptOutcome.REFUSED)
        sent_at = workflow.now()
        self._sent_after_event_id = workflow.info().get_current_history_length()
        try:
            returned = await self._send(self._get_call_id(params), began.first_run_id or began.run_id)
            value = encode_value(returned, workflow.payload_converter())
        except (ActivityError, NexusOperationError, asyncio.CancelledError) as error:
            raise_if_evicted()
            self._error = error
            vars(error)["rescind_step"] = params.step  # `_undo_reason.py` reads it to name the failed step
            in_flight = self._bound_in_flight_time(error, sent_at + self._timeout - workflow.now())
            await self._fail(params, began, error, self._classify(error), in_flight)
        if len(to_json(value)) > MAX_PAYLOAD_BYTES:
            too_large = ApplicationError("the result is too large to record; return a reference instead")
            await self._fail(params, began, too_large, AttemptOutcome.UNKNOWN)
        in_flight = self._bound_earlier_attempts(workflow.now() - sent_at)
        # The activity that records the result applies `failed_if`. A match counts as an error of the other service.
        in_flight_if_failed = self._bound_in_flight_time(
            ApplicationError("returned"), sent_at + self._timeout - workflow.now()
        )
        recorded = await self._record_outcome(
            params,
            began,
            AttemptOutcome.APPLIED,
            result=value,
            in_flight=in_flight,
            in_flight_if_failed=in_flight_if_failed,
        )
        if recorded.why:  # `failed_if` matches
            cause = ApplicationError(
                recorded.why, FailedAttempt(state=recorded.state).model_dump(mode="json")
            )
            cause.__cause__ = ReturnedFailure(recorded.why, value)
            raise make_activity_error(
                self._declared.name, recorded.why, RetryState.NON_RETRYABLE_FAILURE
            ) from cause
        return recorded

    async def _record_begin(self, forward: StartActivityInput) -> BeginRemoteResult:
        """Record an attempt in the ledger, and return once the call may be sent or the step is already applied.

        The recorded in-flight deadline covers the call only if it is sent within `margin`. If the workflow continues
        later than that, the attempt is recorded as not sent, and another one begins with twice the margin.
        """
        params = forward.args[0]
        margin = TIMINGS.remote_scheduling_margin
        headers = {**self._get_call_headers(), **forward.headers}
        while True:
            # The workflow task that schedules the call may itself take up to its timeout.
            seconds = (margin + workflow.info().task_timeout + self._timeout).total_seconds()
            args = [BeginRemoteInput(**dict(params), seconds=seconds)]
            began: BeginRemoteResult = await self._outbound.start_activity(
                dataclasses.replace(forward, args=args, ret_type=BeginRemoteResult, headers=headers)
            )
            if began.began_at is None:  # no attempt was recorded
                return began
            has_changed = _has_changed_since(params, began)
            if not has_changed and workflow.now() - began.began_at <= margin:
                return began
            # A refusal leaves the step absent, so that it can wait for another approval.
            await self._record_outcome(
                params, began, AttemptOutcome.REFUSED if has_changed else AttemptOutcome.UNMADE
            )
            margin *= 2

    def _get_call_headers(self) -> Mapping[str, Payload]:
        if isinstance(self._call, StartActivityInput):
            return self._call.headers
        return {
            name: Payload(metadata={"encoding": NEXUS_HEADER_ENCODING}, data=text.encode())
            for name, text in (self._call.headers or {}).items()
        }

    def _get_call_id(self, params: ForwardInput) -> str:
        """Return the call's activity ID or Nexus key: the application's own ID, or else the step's key."""
        if self._activity and self._activity.activity_id:
            return self._activity.activity_id
        return provider_key(params.key)

    async def _send(self, key: str, first_run_id: str | None) -> Any:
        """Make the call. The result stays encoded, so that it is recorded even if the caller cannot decode it."""
        call = self._call
        if isinstance(call, StartActivityInput):
            policy = self._limit_retries(call.retry_policy, first_run_id)
            # An eager attempt is not told its retry policy, so after a reset it would get another key.
            return await self._outbound.start_activity(
                dataclasses.replace(
                    call,
                    activity_id=key,
                    retry_policy=policy,
                    ret_type=RawValue,
                    disable_eager_execution=True,
                )
            )
        headers = {**(call.headers or {}), STEP_KEY_HEADER: key}
        handle = await self._outbound.start_nexus_operation(
            dataclasses.replace(call, operation=call.operation_name, output_type=RawValue, headers=headers)
        )
        self.operation_token = handle.operation_token
        return await handle

    def _limit_retries(
        self, policy: RetryPolicy | None, first_run_id: str | None = None
    ) -> RetryPolicy | None:
        """Return the call's retry policy, changed to retry only an idempotent call, and never a rejected one."""
        if not self._declared.idempotent:
            policy = dataclasses.replace(policy or RetryPolicy(), maximum_attempts=1)
        added = sorted(self._declared.rejected)
        if first_run_id:
            # This entry is no error type. It tells the other worker which run's idempotency key to use after a reset.
            added.append(FIRST_RUN_PREFIX + first_run_id)
        if added:
            policy = policy or RetryPolicy()
            types = [*(policy.non_retryable_error_types or ()), *added]
            policy = dataclasses.replace(policy, non_retryable_error_types=types)
        return policy

    @property
    def _rejected_event_id(self) -> int:
        """The event that started a rejected or refused attempt, or 0.

        Such an error proves that the call had no effect only if this was its first attempt. Only that event has the
        attempt's number, so the activity that records the outcome reads it from the history.
        """
        error = self._error
        if not isinstance(error, ActivityError):
            return 0
        if self._is_non_retryable_decline:
            return error.started_event_id
        # If the call has only one attempt, `_classify` has already dealt with a refusal.
        refused = frozenset[str]() if self._has_one_attempt else self._declared.refused
        return error.started_event_id if self._is_listed(error, self._declared.rejected | refused) else 0

    @property
    def _is_non_retryable_decline(self) -> bool:
        """Whether the declaration has `rejected=NON_RETRYABLE`, and that covers the call's error."""
        own = self._own_error
        if own is None or not own.is_final:
            return False
        return self._declared.rejected.has_non_retryable and not self._is_inconclusive

    @staticmethod
    def _is_listed(error: BaseException, types: Collection[str]) -> bool:
        """Return whether a failure has one of these types, unless it reports a lost response."""
        return get_failure_type(error) in types and not quotes_lost_response(error.__cause__ or error)

    @property
    def _last_error(self) -> CallError | None:
        """The other service's last error. It is the cause of a timeout that ends the call between two attempts."""
        cause = next((each for each in iter_causes(self._error) if isinstance(each, ApplicationError)), None)
        return describe_call_error(cause) if cause else None

    @property
    def _was_retried(self) -> bool:
        """Whether an activity may have failed more than once, as far as its error shows."""
        error = self._error
        if self._has_one_attempt or not isinstance(error, ActivityError):
            return False
        if _get_timeout_type(error) is TimeoutType.SCHEDULE_TO_CLOSE:
            return error.cause is not None and error.cause.__cause__ is not None
        return error.retry_state in (RetryState.MAXIMUM_ATTEMPTS_REACHED, RetryState.TIMEOUT)

    @property
    def _is_inconclusive(self) -> bool:
        """Whether the error leaves open what the provider did, as a gateway's 504 does, even if it is non-retryable."""
        cause = self._error.__cause__ if self._error else None
        return is_inconclusive(cause, has_lookup=self._declared.lookup is not None)

    @property
    def _own_error(self) -> OwnError | None:
        """The other service's own error, unless an earlier attempt may have failed in another way."""
        error = self._error
        cause = next((each for each in iter_causes(error) if isinstance(each, ApplicationError)), None)
        if cause is None:
            return None
        if self._activity:
            is_final = self._has_failed_definitely
            can_be_listed = is_final or self._has_one_attempt
        else:  # as in `_classify`, a Nexus operation's declared errors count only without a lookup
            is_final = False
            can_be_listed = not self._declared.lookup
        return OwnError(cause.type or "ApplicationError", is_final) if can_be_listed else None

    @property
    def _advised_error(self) -> OwnError | None:
        """The error that an alert may advise the author to declare, or None."""
        own = self._own_error
        cause = self._error.__cause__ if self._error else None
        if own and cause and self._is_inconclusive:
            return describe_for_advice(cause, own)
        return own

    @property
    def _failed_event_id(self) -> int:
        """The event that started an attempt which ended with the provider's final answer, or 0."""
        error = self._error
        if not (isinstance(error, ActivityError) and isinstance(error.cause, ApplicationError)):
            return 0
        is_final_answer = error.cause.non_retryable and not self._is_inconclusive
        return error.started_event_id if is_final_answer else 0

    def _bound_earlier_attempts(self, duration: timedelta) -> timedelta:
        """Return how long an earlier attempt of a call that has returned after `duration` may still take effect.

        There was no earlier attempt if the call allows only one, or returned before its first retry was due. Otherwise
        the provider's delay applies. `_record_outcome` adds the declared delay, `late_for`, so this returns only the
        default for a tool that declares none.
        """
        policy = (self._activity and self._activity.retry_policy) or RetryPolicy()
        tool = self._declared.tool
        is_first = self._has_one_attempt or duration < policy.initial_interval
        return timedelta() if is_first else tool.provider_delay - tool.late_for

    @property
    def _has_one_attempt(self) -> bool:
        """Whether the declaration or the call's retry policy rules out a second attempt."""
        policy = self._activity and self._activity.retry_policy
        return not self._declared.idempotent or bool(policy and policy.maximum_attempts == 1)

    @property
    def _has_failed_definitely(self) -> bool:
        """Whether the service ruled out a retry. The call then fails even if a lookup finds an effect."""
        error = self._error
        is_final = (
            not isinstance(error, ActivityError) or error.retry_state is RetryState.NON_RETRYABLE_FAILURE
        )
        return error is not None and is_final and _is_own_failure(error)

    def _classify(self, error: BaseException) -> AttemptOutcome:
        """Return `REFUSED` if the error alone proves that the call had no effect, and otherwise `UNKNOWN`."""
        if timeout := _get_timeout_type(error):  # its cause is the failure of an earlier attempt
            is_refused = timeout is TimeoutType.SCHEDULE_TO_START and self._has_one_attempt
        elif self._activity:  # for a later attempt, `_rejected_event_id` decides
            is_refused = self._is_listed(error, self._declared.refused) and self._has_one_attempt
        else:
            # Temporal does not record a Nexus operation's attempts, so only a lookup can check the declaration.
            is_refused = self._declared.lookup is None and any(
                isinstance(cause, ApplicationError) and cause.type in self._declared.refused
                for cause in iter_causes(error)
            )
        return AttemptOutcome.REFUSED if is_refused else AttemptOutcome.UNKNOWN

    def _bound_in_flight_time(self, error: BaseException, remaining: timedelta) -> timedelta:
        """Return how long an attempt of a failed call may still run. `remaining` is the time until its deadline.

        Neither a cancellation nor a missed heartbeat stops an attempt.
        """
        until_deadline = max(timedelta(), remaining)
        call = self._activity
        if call is None:
            return timedelta() if _is_own_failure(error) else until_deadline
        has_ended = _is_own_failure(error) or _get_timeout_type(error) is TimeoutType.START_TO_CLOSE
        # An earlier attempt may have missed a heartbeat, and still be running.
        may_overlap = call.heartbeat_timeout is not None and not self._has_one_attempt
        if has_ended and not may_overlap:
            return timedelta()
        # Temporal is not told that a call was abandoned, so it starts further attempts until the call's deadline.
        may_abandon = call.cancellation_type is workflow.ActivityCancellationType.ABANDON
        if may_abandon and exceptions.is_cancelled_exception(error):
            return until_deadline
        return max(timedelta(), min(remaining, call.start_to_close_timeout or remaining))

    async def _fail(
        self,
        params: ForwardInput,
        began: BeginRemoteResult,
        error: BaseException,
        outcome: AttemptOutcome,
        in_flight: timedelta = timedelta(),
    ) -> NoReturn:
        """Record a failed attempt, and raise the `ActivityError` with which a forward activity would report it."""
        secrets = set(find_secrets(params.request, params.sensitive))
        message = truncate_and_escape(
            mask_text(error_message(error.__cause__ or error) or "cancelled", secrets)
        )
        recorded = await self._record_outcome(params, began, outcome, error=message, in_flight=in_flight)
        rejected = self._declared.rejected
        is_definite = self._has_failed_definitely
        is_decline = self._is_listed(error, rejected) or (is_definite and rejected.has_non_retryable)
        details = FailedAttempt(state=recorded.state, definite=is_definite, is_decline=is_decline).model_dump(
            mode="json"
        )
        is_cancelled = exceptions.is_cancelled_exception(error)
        cause = exceptions.CancelledError(message) if is_cancelled else ApplicationError(message, details)
        raise make_activity_error(self._declared.name, message, RetryState.NON_RETRYABLE_FAILURE) from cause

    async def _record_outcome(
        self,
        params: ForwardInput,
        began: BeginRemoteResult,
        outcome: AttemptOutcome,
        *,
        result: JsonValue = None,
        error: str | None = None,
        in_flight: timedelta = timedelta(),
        in_flight_if_failed: timedelta = timedelta(),
    ) -> StepResult:
        """Record the attempt's outcome, even if the step is cancelled. `FinishRemoteInput` describes the facts."""
        step = {name: getattr(params, name) for name in StepRef.model_fields}
        is_cancelled = self._error is not None and exceptions.is_cancelled_exception(self._error)
        finish = FinishRemoteInput(
            saga=params.saga,
            epoch=params.epoch,
            step=StepRef(**step),
            contradicts_lookup=self._declared.needs_baseline and self._has_failed_definitely,
            rejected_event_id=self._rejected_event_id,
            failed_event_id=self._failed_event_id,
            own_error=self._advised_error,
            last_error=self._last_error,
            was_retried=self._was_retried,
            attempt=began.attempt,
            begun_by=began.run_id,
            cancelled_call=self._get_call_id(params) if is_cancelled else None,
            sent_after_event_id=self._sent_after_event_id,
            outcome=outcome,
            result=result,
            error=error,
            seconds=(in_flight + self._declared.tool.late_for).total_seconds(),
            seconds_if_failed=(in_flight_if_failed + self._declared.tool.late_for).total_seconds(),
        )
        handle = start_internal_activity(
            FINISH_REMOTE_ACTIVITY, finish, f"{params.step}/finish", f"record the outcome of {params.step}"
        )
        return await await_shielded(handle, lambda: None)


class NexusTaskHandle(NexusOperationHandle[Any]):
    """Presents the task of a remote step, or of a call to a compensation, as an ordinary operation handle."""

    def __init__(self, task: asyncio.Task[Any], get_token: Callable[[], str | None] = lambda: None) -> None:
        self._task = task
        self._get_token = get_token

    @property
    def step_task(self) -> asyncio.Task[Any]:
        """The task by which `Saga.undo` finds the step."""
        return self._task

    async def wait_until_started(self) -> None:
        """Wait for an asynchronous operation's token, or else for the end of the step."""
        try:
            await workflow.wait_condition(lambda: bool(self.operation_token) or self._task.done())
        except asyncio.CancelledError:
            raise_if_evicted()
            self.cancel()
            await self._task
            raise
        if not self.operation_token:
            self._task.result()

    @property
    def operation_token(self) -> str | None:
        """See base class."""
        return self._get_token()

    def cancel(self) -> bool:
        """See base class."""
        return self._task.cancel()

    def __await__(self) -> Generator[Any, Any, Any]:
        """See base class."""
        return self._task.__await__()


def _has_changed_since(params: ForwardInput, began: BeginRemoteResult) -> bool:
    """Return whether a deploy has changed the approved request since its attempt was recorded. This may write a marker.

    The call must then not be sent. The other service's worker has no plugin, so it would not notice the difference.
    """
    # A replay may compute another `has_changed`, so it follows the marker alone.
    if not (params.has_changed or workflow.unsafe.is_replaying()):
        return False
    return Marker.CHANGED_REMOTE_CALL.is_active(f"{provider_key(params.key)[-8:]}-{began.attempt}")


def _get_timeout_type(error: BaseException) -> TimeoutType | None:
    cause = error.__cause__
    if not isinstance(cause, exceptions.TimeoutError):
        return None
    return cause.type or TimeoutType.SCHEDULE_TO_CLOSE


def _is_own_failure(error: BaseException) -> bool:
    """Return whether the other service reported the failure, as opposed to a timeout or cancellation."""
    return not (_get_timeout_type(error) or exceptions.is_cancelled_exception(error))


@workflow.defn(name=REMOTE_CALL_WORKFLOW)
class RemoteCallWorkflow:
    """Makes one call. The activity that starts it retries, so that the ledger counts the attempts."""

    @workflow.run
    async def run(self, params: RemoteCallInput) -> RemoteCallResult:
        """Return the call's result."""
        converter = workflow.payload_converter()
        timeout = timedelta(seconds=params.seconds)
        args = [decode_value(value, RawValue, converter) for value in params.args]
        headers = {name: Payload.FromString(b64decode(value)) for name, value in params.headers.items()}
        forwarded_headers.set(headers)
        result: Any
        if params.service is None:
            result = await workflow.execute_activity(
                params.name,
                args=args,
                result_type=RawValue,
                task_queue=params.target,
                activity_id=params.key,
                schedule_to_close_timeout=timeout,
                retry_policy=RetryPolicy(maximum_attempts=1),
            )
        else:
            result = await workflow.create_nexus_client(
                service=params.service, endpoint=params.target
            ).execute_operation(
                params.name,
                args[0] if args else None,
                output_type=RawValue,
                schedule_to_close_timeout=timeout,
                headers={STEP_KEY_HEADER: params.key},
            )
        return RemoteCallResult(value=encode_value(result, converter))
