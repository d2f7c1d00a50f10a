"""The activity interceptor for calls between workers that do not share their declarations."""

from __future__ import annotations

import dataclasses
import logging
import traceback
from collections.abc import Collection, Mapping
from contextvars import ContextVar
from typing import Any

from temporalio import activity
from temporalio.api.common.v1 import Payload
from temporalio.exceptions import ApplicationError
from temporalio.worker import (
    ActivityInboundInterceptor,
    ActivityOutboundInterceptor,
    ExecuteActivityInput,
    Interceptor,
)

from rescind._core.adapters._activity_context import InfoOverrideInterceptor
from rescind._core.contract._sensitive import activity_secrets, mask_text
from rescind._core.protocol._payloads import MODEL_REQUEST_HEADER, is_permanent_status
from rescind._core.protocol._remote_calls import UNDECLARED_CALL_HEADER, UNREGISTERED_FAILURE_TYPES
from rescind.evidence._exception_utils import error_message, iter_causes

current_headers: ContextVar[Mapping[str, Payload] | None] = ContextVar(
    "rescind_activity_headers", default=None
)
"""The headers of the running activity, which a remote compensation or lookup receives too."""


class ForeignCallInterceptor(Interceptor):
    """Rejects a saga's call to an `undoable` activity if the saga does not know that it must undo it.

    Args:
        undoable: The names of this worker's `undoable` activities.
        workflows: This worker's workflow types. They share its declarations, except during a deploy.
    """

    def __init__(self, undoable: Collection[str], workflows: Collection[str]) -> None:
        self.undoable, self.workflows = undoable, workflows

    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002  (Temporal's own parameter name)
        """Wrap the next activity interceptor."""
        return _ForeignCallInbound(next, self)


class _ForeignCallInbound(ActivityInboundInterceptor):
    def __init__(self, inbound: ActivityInboundInterceptor, root: ForeignCallInterceptor) -> None:
        super().__init__(inbound)
        self._root, self._added_types = root, set[str]()

    def init(self, outbound: ActivityOutboundInterceptor) -> None:
        policy, count = outbound.info().retry_policy, len(UNREGISTERED_FAILURE_TYPES)
        types = tuple(policy.non_retryable_error_types or ()) if policy else ()
        if policy and types[-count:] == UNREGISTERED_FAILURE_TYPES:
            self._added_types = set(types[-count:]) - set(types[:-count])
            original = dataclasses.replace(policy, non_retryable_error_types=list(types[:-count]) or None)
            outbound = InfoOverrideInterceptor(ReplacedInfoInterceptor(outbound, retry_policy=original))
        super().init(outbound)

    async def execute_activity(self, input: ExecuteActivityInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        if UNDECLARED_CALL_HEADER in input.headers:
            self._reject_if_undoable(activity.info())
        current_headers.set(input.headers)
        try:
            return await super().execute_activity(input)
        except ApplicationError as error:
            if error.type not in self._added_types:
                raise
            # The activity's own error, which stays the cause, must not be taken for an unregistered step.
            raise ApplicationError(
                error.message,
                *error.details,
                type=f"{error.type}InStep",
                non_retryable=error.non_retryable,
                next_retry_delay=error.next_retry_delay,
            ) from error.__cause__

    def _reject_if_undoable(self, info: activity.Info) -> None:
        if info.activity_type in self._root.undoable and info.workflow_type not in self._root.workflows:
            raise ApplicationError(
                f"{info.activity_type} was not run: this worker declares it undoable, but the calling saga does not, "
                "and would never undo it. Import the `undoable` declaration in the workflow's module, or declare the "
                "call there with `undoable_remote`",
                type="UndeclaredStep",
                non_retryable=True,
            )


class ReplacedInfoInterceptor(ActivityOutboundInterceptor):
    """Replaces fields of `activity.info()` for a whole activity."""

    def __init__(self, outbound: ActivityOutboundInterceptor, **fields: Any) -> None:
        super().__init__(outbound)
        self._fields = fields

    def info(self) -> activity.Info:
        """See base class."""
        return dataclasses.replace(super().info(), **self._fields)


_MAX_INVALID_REQUEST_ATTEMPTS = 3
"""Client libraries reject a request with a plain `ValueError`, but so may code that wants another response."""


class ModelRequestInterceptor(Interceptor):
    """Makes permanent errors non-retryable in the model requests of sagas, unless their attempts are limited."""

    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002  (Temporal's own parameter name)
        """Wrap the next activity interceptor."""
        return _ModelRequestInboundInterceptor(next)


class _ModelRequestInboundInterceptor(ActivityInboundInterceptor):
    async def execute_activity(self, input: ExecuteActivityInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        try:
            return await super().execute_activity(input)
        except Exception as error:
            if MODEL_REQUEST_HEADER not in input.headers or not _should_stop_retrying(error):
                raise
            if isinstance(
                error, ApplicationError
            ):  # frameworks rebuild their own error from the type and details
                raise ApplicationError(
                    error.message, *error.details, type=error.type, non_retryable=True
                ) from error.__cause__
            raise ApplicationError(
                error_message(error), type=type(error).__name__, non_retryable=True
            ) from error


def _should_stop_retrying(error: Exception) -> bool:
    info = activity.info()
    if info.retry_policy and info.retry_policy.maximum_attempts:
        return False
    for cause in iter_causes(error):
        # OpenAI's and Anthropic's clients use `status_code`, and Google's uses `code`.
        status, code = getattr(cause, "status_code", None), getattr(cause, "code", None)
        if code == "insufficient_quota" or any(
            isinstance(n, int) and is_permanent_status(n) for n in (status, code)
        ):
            return True
    return type(error) is ValueError and info.attempt >= _MAX_INVALID_REQUEST_ATTEMPTS


class MaskingInterceptor(Interceptor):
    """Gives each activity its own set of sensitive values, and masks them in Temporal's and stamina's loggers."""

    def __init__(self) -> None:
        for logger in (activity.logger.base_logger, logging.getLogger("stamina")):
            logger.addFilter(_mask_log_record)

    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002  (Temporal's own parameter name)
        """Wrap the next activity interceptor."""
        return _MaskingInboundInterceptor(next)


class _MaskingInboundInterceptor(ActivityInboundInterceptor):
    async def execute_activity(self, input: ExecuteActivityInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        activity_secrets.set(set())  # never reset: the SDK logs a failure later, in the same task
        return await super().execute_activity(input)


def _mask_log_record(record: logging.LogRecord) -> bool:
    if not activity_secrets.get():
        return True
    try:
        record.msg = record.getMessage()
    except (TypeError, ValueError, KeyError):  # a malformed logging call must not fail the tool
        record.msg = f"{record.msg} {record.args}"
    record.args = ()
    if record.exc_info and (error := record.exc_info[1]):
        trace = "".join(traceback.format_exception(error))
        if mask_text(trace) != trace:
            record.exc_info, record.exc_text = None, trace
    fields = vars(record)
    fields.update({name: mask_text(value) for name, value in fields.items() if isinstance(value, str)})
    return True
