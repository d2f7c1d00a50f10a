"""The plugin's two activity interceptors, between which the application's own run.

`OuterInterceptor` prepares the context of Rescind's activities. `InnerInterceptor` guards the application's activities,
and does what the application's interceptors must not come between: it relays heartbeats and remembers attempts.
"""

import dataclasses
import logging
import traceback
from collections.abc import Collection
from contextlib import nullcontext
from functools import partial
from typing import Any, TypeGuard

from temporalio import activity, client
from temporalio.exceptions import ApplicationError
from temporalio.worker import (
    ActivityInboundInterceptor,
    ActivityOutboundInterceptor,
    ExecuteActivityInput,
    Interceptor,
)

from rescind._core._loop_lag import choose_patience
from rescind._core.adapters._activity_context import InfoOverrideInterceptor, override_info
from rescind._core.approvals._payloads import RecordDecisionInput, RequestApprovalInput
from rescind._core.contract._errors import mask_log_text, truncate_oversized_messages
from rescind._core.contract._redaction import is_rescind_activity
from rescind._core.contract._sensitive import activity_secrets
from rescind._core.contract._tracebacks import drop_engine_frames
from rescind._core.ledger._turnstile import Ticket, current_ticket
from rescind._core.protocol._locks import LockRequest, OnceInput
from rescind._core.protocol._payloads import (
    MODEL_REQUEST_HEADER,
    FailedAttempt,
    ForwardInput,
    SettleInput,
    StepRef,
    ToolInput,
    UndoInput,
    is_permanent_status,
    is_saga_payload,
)
from rescind._core.protocol._remote_calls import UNDECLARED_CALL_HEADER, UNREGISTERED_FAILURE_TYPES
from rescind._core.protocol._saga_activities import CompensateInput
from rescind._core.worker.runtime._admission import admit_attempt
from rescind._core.worker.runtime._application_calls import (
    ADAPTED_WRAPPER_ATTRIBUTE,
    FIND_WRAPPER_ATTRIBUTE,
    WrapperInterceptor,
)
from rescind._core.worker.runtime._attempt import (
    HeartbeatRelay,
    get_activity_state,
    prolong_attempt,
    start_activity_state,
)
from rescind._core.worker.runtime._backoff import correct_backoff
from rescind._core.worker.runtime._direct_calls import build_direct_call_error
from rescind._core.worker.runtime._last_error import keep_last_error
from rescind._core.worker.runtime._ledger import AttemptMemory
from rescind._core.worker.runtime._origin import OriginHeaders, get_original_identity
from rescind._core.worker.runtime._outage_log import OUTAGE_LOGGER, log_temporal_outage, lower_outage_record
from rescind._core.worker.runtime._shutdown import outlast_shutdown
from rescind._core.worker.runtime._telemetry import continue_trace
from rescind._temporal_compat import get_activity_name
from rescind.evidence._exception_utils import error_message, iter_causes

TOOL_WRAPPER_ATTRIBUTE = "rescind_is_tool_wrapper"
"""Set on the activities that wrap a tool's functions."""

_APPROVAL_INPUTS = (RequestApprovalInput, RecordDecisionInput)
"""An approval belongs to the current run, even if a run before a reset recorded the step."""

_ADMITTED_INPUTS = (UndoInput, SettleInput, LockRequest, OnceInput)
"""These activities call a tool or poll the ledger, so overload turns them away. A step's own wrapper admits it."""

_STEP_INPUTS = (ForwardInput, UndoInput, SettleInput)
"""These activities run a step, its compensation or its lookup."""

_MAX_INVALID_REQUEST_ATTEMPTS = 3
"""Client libraries reject a request with a plain `ValueError`, but so may code that wants another response."""

_STANDARD_RECORD_FIELDS = frozenset(vars(logging.makeLogRecord({}))) - {"exc_text"}
"""These are not masked one by one, because a logger's name may contain a weak password such as `temporal`."""

_PERMANENT_BEDROCK_ERRORS = ("AccessDeniedException", "ResourceNotFoundException", "ValidationException")
"""Bedrock is the default provider of Strands. AWS can throttle with HTTP 400, so the status does not decide."""


class OuterInterceptor(client.Interceptor, Interceptor):
    """Gives each activity that handles a recorded step the workflow identity and headers of that step.

    It must be the client's first interceptor, so that it runs before those of the application.

    Args:
        headers: Captures and restores the headers of steps.
        info: Fields of `activity.info()` to replace in every activity.
    """

    def __init__(self, headers: OriginHeaders, **info: Any) -> None:
        self.headers = headers
        self.info = info

    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002  (Temporal's own parameter name)
        """Wrap the next activity interceptor."""
        return _OuterInbound(next, self)


class _OuterInbound(WrapperInterceptor):
    def __init__(self, inbound: ActivityInboundInterceptor, root: OuterInterceptor) -> None:
        super().__init__(inbound)
        self._root = root

    def init(self, outbound: ActivityOutboundInterceptor) -> None:
        start_activity_state()
        super().init(InfoOverrideInterceptor(outbound, **self._root.info))

    async def execute_activity(self, input: ExecuteActivityInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        try:
            return await super().execute_activity(input)
        except Exception as error:
            if is_rescind_activity.get():  # Temporal also sends the error that was being handled
                truncate_oversized_messages(error)
            details = error.details if isinstance(error, ApplicationError) else ()
            if any(isinstance(detail, FailedAttempt) for detail in details):
                drop_engine_frames(error)
            raise

    async def intercept(self, call: ExecuteActivityInput) -> Any:
        params = call.args[0] if call.args else None
        if _is_direct_tool_call(call.fn, params):
            raise await build_direct_call_error()
        is_ours = isinstance(params, StepRef) or activity.info().activity_type.startswith("rescind.")
        is_rescind_activity.set(is_ours)  # never reset: the SDK logs a failure later, in the same task
        patience = choose_patience(activity.info().attempt) if is_ours else 1
        current_ticket.set(Ticket(patience=patience))
        with (
            prolong_attempt(patience)
            if activity.info().activity_type.startswith("rescind.")
            else nullcontext(),
            correct_backoff() if isinstance(params, (ForwardInput, *_ADMITTED_INPUTS)) else nullcontext(),
            log_temporal_outage() if is_ours else nullcontext(),
        ):
            async with (
                admit_attempt() if isinstance(params, _ADMITTED_INPUTS) else nullcontext(),
                keep_last_error() if isinstance(params, (ForwardInput, UndoInput)) else nullcontext(),
            ):
                return await self._execute_with_headers(call, params)

    async def _execute_with_headers(self, call: ExecuteActivityInput, params: object) -> Any:
        """Capture the headers of a forward activity, or restore them for an activity that handles its step later."""
        if isinstance(params, ForwardInput):
            self._root.headers.capture(call.headers)
        elif _is_adapted_undo(params, call.fn) and self._root.headers.can_restore_late(params, call.headers):
            get_activity_state().restore_headers = partial(
                self._root.headers.restore_from, received=call.headers
            )
        elif isinstance(params, StepRef) and params.saga and not isinstance(params, _APPROVAL_INPUTS):
            headers = await self._root.headers.restore(params, call.headers)
            # An interceptor that requires a missing header would prevent the escalation.
            if get_activity_state().missing_headers:
                return await call.fn(*call.args)
            info = get_original_identity()
            # Interceptors see `rescind.settle` as the lookup that it runs, for example to choose its credentials.
            find_wrapper = getattr(call.fn, FIND_WRAPPER_ATTRIBUTE, None)
            wrapper = find_wrapper(params.tool) if find_wrapper else None
            if wrapper:
                call = dataclasses.replace(call, fn=wrapper)
                info["activity_type"] = str(get_activity_name(wrapper))
            with override_info(info):
                return await self.proceed(dataclasses.replace(call, headers=headers))
        return await self.proceed(call)


def _is_adapted_undo(params: object, function: object) -> TypeGuard[CompensateInput]:
    """Return whether this is an undo that the application's interceptors see only once it has been admitted."""
    return isinstance(params, CompensateInput) and hasattr(function, ADAPTED_WRAPPER_ATTRIBUTE)


def _is_direct_tool_call(function: object, params: object) -> bool:
    """Return whether a tool's activity was called without a step, and so has no idempotency key or undo."""
    if isinstance(params, ToolInput):
        return not params.saga
    # The SDK ignores the parameter's type for None, for bytes, and for any number of arguments but one.
    return hasattr(function, TOOL_WRAPPER_ATTRIBUTE) and not is_saga_payload(params)


class InnerInterceptor(Interceptor):
    """One worker's interceptor after those of the application.

    Args:
        undoable: The names of this worker's `undoable` activities.
        workflows: This worker's workflow types. They share its declarations, except during a deploy.
        memory: Keeps the forward attempts for a failover repair.

    Attributes:
        client: The client for Rescind's activities, once the worker runs.
        waits_for_steps: Whether a shutdown waits for steps up to their own timeouts.
    """

    client: client.Client | None = None
    waits_for_steps = False

    def __init__(self, undoable: Collection[str], workflows: Collection[str], memory: AttemptMemory) -> None:
        self.undoable = undoable
        self.workflows = workflows
        self.memory = memory

    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002  (Temporal's own parameter name)
        """Wrap the next activity interceptor."""
        return _InnerInbound(next, self)


class _InnerInbound(WrapperInterceptor):
    """The inner interceptor of one activity attempt.

    `fail_if_unregistered` in `saga/_step.py` appends `UNREGISTERED_FAILURE_TYPES` to the non-retryable types of a step.
    This class hides that from the application: `activity.info()` shows the original policy, and an error of the
    activity's own with such a type is renamed. `_added_types` has those that the application did not list itself.
    """

    def __init__(self, inbound: ActivityInboundInterceptor, root: InnerInterceptor) -> None:
        super().__init__(inbound)
        self._root = root
        self._added_types = set[str]()

    def init(self, outbound: ActivityOutboundInterceptor) -> None:
        get_activity_state().client = self._root.client
        outbound = HeartbeatRelay(outbound)
        policy = outbound.info().retry_policy
        count = len(UNREGISTERED_FAILURE_TYPES)
        types = tuple(policy.non_retryable_error_types or ()) if policy else ()
        if policy and types[-count:] == UNREGISTERED_FAILURE_TYPES:
            self._added_types = set(types[-count:]) - set(types[:-count])
            original = dataclasses.replace(policy, non_retryable_error_types=list(types[:-count]) or None)
            outbound = InfoOverrideInterceptor(outbound, retry_policy=original)
        super().init(outbound)

    async def intercept(self, call: ExecuteActivityInput) -> Any:
        activity_secrets.set(set())  # never reset: the SDK logs a failure later, in the same task
        if UNDECLARED_CALL_HEADER in call.headers:
            self._reject_if_undoable(activity.info())
        state = get_activity_state()
        state.headers = call.headers
        params = call.args[0] if call.args else None
        memory = self._root.memory
        if (
            isinstance(params, ForwardInput)
            and params.tries is not None
            and activity.info().retry_policy is None  # an eager attempt, so `init` found no added types
        ):
            self._added_types = set(UNREGISTERED_FAILURE_TYPES) - set(params.final_types)
        try:
            with (
                memory.track(params) if isinstance(params, ForwardInput) and params.seq else nullcontext(),
                continue_trace(call.headers) if state.application_interceptors else nullcontext(),
            ):
                if self._root.waits_for_steps and isinstance(params, _STEP_INPUTS):
                    result = await outlast_shutdown(self.proceed(call))
                else:
                    result = await self.proceed(call)
                return state.memory.add_to_result(result)
        except ApplicationError as error:
            is_final = _is_final_model_failure(call, error)
            # The activity's own error must not be taken for an unregistered step.
            is_ambiguous = error.type in self._added_types
            if not (is_final or is_ambiguous):
                raise
            raise ApplicationError(  # frameworks rebuild their own error from the type and details
                error.message,
                *error.details,
                type=f"{error.type}InStep" if is_ambiguous else error.type,
                non_retryable=is_final or error.non_retryable,
                next_retry_delay=None if is_final else error.next_retry_delay,
            ) from error.__cause__
        except Exception as error:
            if not _is_final_model_failure(call, error):
                raise
            raise ApplicationError(
                error_message(error), type=type(error).__name__, non_retryable=True
            ) from error

    def _reject_if_undoable(self, info: activity.Info) -> None:
        """Reject a saga's call to an `undoable` activity if the saga does not know that it must undo it."""
        if info.activity_type in self._root.undoable and info.workflow_type not in self._root.workflows:
            raise ApplicationError(
                f"{info.activity_type} was not run: this worker declares it undoable, but the calling saga does not, "
                "and would never undo it. Import the `undoable` declaration in the workflow's module, or declare the "
                "call there with `undoable_remote`, which breaks the replay of earlier calls",
                type="UndeclaredStep",
                non_retryable=True,
            )


def _is_final_model_failure(call: ExecuteActivityInput, error: Exception) -> bool:
    """Return whether a saga's model request failed permanently, unless its attempts are limited anyway."""
    if MODEL_REQUEST_HEADER not in call.headers:
        return False
    info = activity.info()
    if info.retry_policy and info.retry_policy.maximum_attempts:
        return False
    if any(_is_permanent_provider_error(cause) for cause in iter_causes(error)):
        return True
    return type(error) is ValueError and info.attempt >= _MAX_INVALID_REQUEST_ATTEMPTS


def _is_permanent_provider_error(error: BaseException) -> bool:
    # OpenAI's and Anthropic's clients use `status_code`, and Google's uses `code`.
    status = getattr(error, "status_code", None)
    code = getattr(error, "code", None)
    if code == "insufficient_quota":
        return True
    is_aws_error = type(error).__module__ == "botocore.errorfactory"
    if is_aws_error and type(error).__name__ in _PERMANENT_BEDROCK_ERRORS:
        return True
    return any(isinstance(value, int) and is_permanent_status(value) for value in (status, code))


def filter_activity_logs(shorten: logging.Filter) -> None:
    """Keep secrets, sensitive values and the retries during an outage out of the logs that a step writes to."""
    OUTAGE_LOGGER.addFilter(_mask_log_record)
    for logger in (activity.logger.base_logger, logging.getLogger("stamina")):
        logger.addFilter(lower_outage_record)  # first, because the others can turn an exception into text
        logger.addFilter(shorten)  # what it drops needs no masking
        logger.addFilter(_mask_log_record)


def _mask_log_record(record: logging.LogRecord) -> bool:
    """Mask a step's record in place. One without secrets stays as it is, and as a filter, this drops no record."""
    if not (is_rescind_activity.get() or activity_secrets.get()):
        return True
    try:
        message = record.getMessage()
    except TypeError, ValueError, KeyError:  # a malformed logging call must not fail the tool
        message = record.msg = f"{record.msg} {record.args}"
        record.args = ()
    if (masked := mask_log_text(message)) != message:
        record.msg = masked
        record.args = ()
    if record.exc_info and (error := record.exc_info[1]):
        trace = "".join(traceback.format_exception(error))
        if (masked := mask_log_text(trace)) != trace:
            record.exc_info = None
            record.exc_text = masked
    fields = vars(record)
    for name in fields.keys() - _STANDARD_RECORD_FIELDS:
        if isinstance(fields[name], str):
            fields[name] = mask_log_text(fields[name])
    return True
