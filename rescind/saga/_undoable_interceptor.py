"""Turns ordinary calls to `undoable` activities and `saga_part` workflows into saga steps."""

from __future__ import annotations

import asyncio
import contextvars
import dataclasses
from collections.abc import Mapping
from datetime import timedelta
from typing import Any

from temporalio import workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import (
    ActivityError,
    ApplicationError,
    CancelledError,
    ChildWorkflowError,
    RetryState,
    WorkflowAlreadyStartedError,
    is_cancelled_exception,
)
from temporalio.worker import (
    StartActivityInput,
    StartChildWorkflowInput,
    StartLocalActivityInput,
    WorkflowOutboundInterceptor,
)
from temporalio.workflow import ActivityHandle, ChildWorkflowHandle

from rescind.adapters._undoable import CHILD_SAGA_WORKFLOWS, UNDOABLE_ACTIVITIES, UndoableActivity
from rescind.adapters._value_encoding import decode_value
from rescind.contract._errors import StepFailed
from rescind.contract._tool import ATTEMPT_OVERHEAD
from rescind.protocol._payloads import ForwardInput
from rescind.saga._child import pending_child_header
from rescind.saga._saga import Saga, get_current_saga
from rescind.saga._start_activity import make_activity_error
from rescind.saga._step import read_failed_attempt

ActivityCallInput = StartActivityInput | StartLocalActivityInput

_intercepted_call: contextvars.ContextVar[ActivityCallInput | None] = contextvars.ContextVar(
    "rescind_asked", default=None
)
"""The call that the current task runs as a step. Its options are applied to the step's activity."""


class UndoableCallInterceptor(WorkflowOutboundInterceptor):
    """Runs each call to an `undoable` activity inside a saga block as a step.

    The caller gets the same result, or the same `ActivityError` and cause, as without a saga.
    """

    def start_activity(self, input: StartActivityInput) -> ActivityHandle[Any]:  # noqa: A002  (Temporal's own parameter name)
        """See base class."""
        call = _intercepted_call.get()
        if call is not None and input.args and isinstance(input.args[0], ForwardInput):
            queue, saga = getattr(call, "task_queue", None), get_current_saga()
            if queue and saga:
                saga.is_done_at(queue, input.args[0].step)
            return super().start_activity(_apply_call_options(input, call))
        return self._start_as_step(input) or super().start_activity(input)

    def start_local_activity(self, input: StartLocalActivityInput) -> ActivityHandle[Any]:  # noqa: A002  (Temporal's own parameter name)
        """See base class."""
        return self._start_as_step(input) or super().start_local_activity(input)

    async def start_child_workflow(self, input: StartChildWorkflowInput) -> ChildWorkflowHandle[Any, Any]:  # noqa: A002  (Temporal's own parameter name)
        """See base class."""
        handle = _intercepted_child.get()
        if handle is not None and pending_child_header.get() is not None:
            summary = handle.call.static_summary or input.static_summary
            call = dataclasses.replace(handle.call, ret_type=input.ret_type, static_summary=summary)
            handle.started.set_result(started := await super().start_child_workflow(call))
            return started
        is_child_saga = pending_child_header.get() is not None
        if is_child_saga or is_internal_call(input) or (saga := get_current_saga()) is None:
            return await super().start_child_workflow(input)
        if input.workflow not in CHILD_SAGA_WORKFLOWS:
            saga.run_beside(input.workflow)
            return await super().start_child_workflow(input)
        handle = _ChildSagaHandle(saga, input)
        await workflow.wait([handle.started, handle], return_when=asyncio.FIRST_COMPLETED)
        if handle.done() and not handle.started.done():
            await handle  # raises the reason why the child did not start
        return handle

    def _start_as_step(self, call: ActivityCallInput) -> Any:
        """Return a task that runs the call as a step, or None if the call should proceed unchanged."""
        if is_internal_call(call) or (saga := get_current_saga()) is None:
            return None
        activity = UNDOABLE_ACTIVITIES.get(call.activity)
        request = activity.build_request(call.args, workflow.payload_converter()) if activity else None
        if activity is None or request is None:
            saga.run_beside(call.activity)
            return None
        return asyncio.create_task(_run_call_as_step(saga, activity, request, call))


async def _run_call_as_step(
    saga: Saga, activity: UndoableActivity, request: Any, call: ActivityCallInput
) -> Any:
    _intercepted_call.set(call)
    try:
        result = await saga.step(activity.tool, request, name=activity.name)
    except (StepFailed, asyncio.CancelledError) as failure:
        error = _to_plain_activity_error(failure, call)
        if error is None:
            raise
        raise error from error.__cause__
    return decode_value(result.value, call.ret_type, workflow.payload_converter())


class _ChildSagaHandle(ChildWorkflowHandle[Any, Any]):
    """Presents a child saga step as an ordinary child workflow handle."""

    def __init__(self, saga: Saga, call: StartChildWorkflowInput) -> None:
        self.call = call
        self.started: asyncio.Future[ChildWorkflowHandle[Any, Any]] = (
            asyncio.get_running_loop().create_future()
        )
        super().__init__(self._run(saga))

    @property
    def id(self) -> str:
        return self.call.id

    @property
    def first_execution_run_id(self) -> str | None:
        return self.started.result().first_execution_run_id

    async def signal(self, *args: Any, **options: Any) -> None:
        await self.started.result().signal(*args, **options)

    async def _run(self, saga: Saga) -> Any:
        _intercepted_child.set(self)
        try:
            result: Any = await saga._run_child(self.call.workflow, None, None, self.id)  # pyright: ignore[reportPrivateUsage]  # noqa: SLF001  (starting by name is internal)
        except (StepFailed, asyncio.CancelledError) as failure:
            original = failure.__cause__
            if isinstance(original, ChildWorkflowError):
                raise _copy_child_error(original) from _unwrap_child_cause(original)
            if isinstance(original, WorkflowAlreadyStartedError):
                raise original from None
            raise
        return decode_value(result, self.call.ret_type, workflow.payload_converter())


_intercepted_child: contextvars.ContextVar[_ChildSagaHandle | None] = contextvars.ContextVar(
    "rescind_part_asked", default=None
)
"""The child workflow that the current task runs as a step."""


def _copy_child_error(original: ChildWorkflowError) -> ChildWorkflowError:
    return ChildWorkflowError(
        original.message,
        namespace=original.namespace,
        workflow_id=original.workflow_id,
        run_id=original.run_id,
        workflow_type=original.workflow_type,
        initiated_event_id=original.initiated_event_id,
        started_event_id=original.started_event_id,
        retry_state=original.retry_state,
    )


def _unwrap_child_cause(original: ChildWorkflowError) -> BaseException | None:
    """Return the error that ended the child, without its `SagaUndone` wrapper."""
    cause = original.cause
    return cause.cause if isinstance(cause, ApplicationError) and cause.type == "SagaUndone" else cause


def is_internal_call(call: ActivityCallInput | StartChildWorkflowInput) -> bool:
    """Recognize Rescind's own calls by the module of their argument types."""
    modules = (type(arg).__module__ for arg in call.args)
    return any(name.startswith("rescind.") and not name.startswith("rescind.tools.") for name in modules)


def _apply_call_options(step: StartActivityInput, call: ActivityCallInput) -> StartActivityInput:
    """Apply the intercepted call's options to the step's activity. The ledger enforces the attempt limit."""
    policy = call.retry_policy or RetryPolicy()
    heartbeat = getattr(call, "heartbeat_timeout", None)
    overrides = {
        "tries": policy.maximum_attempts,
        "beats_itself": heartbeat is not None,
        "has_total_timeout": call.schedule_to_close_timeout is not None,
        "cancellable": call.cancellation_type is not workflow.ActivityCancellationType.ABANDON,
    }
    params: ForwardInput = step.args[0].model_copy(update=overrides)
    options: dict[str, Any] = {
        "args": [params],
        "activity_id": call.activity_id or step.activity_id,
        "retry_policy": dataclasses.replace(policy, maximum_attempts=0),
        "start_to_close_timeout": _pad_timeout(call.start_to_close_timeout),
        "schedule_to_close_timeout": _pad_timeout(call.schedule_to_close_timeout),
        "schedule_to_start_timeout": call.schedule_to_start_timeout,
        "summary": call.summary or step.summary,
        "headers": {**call.headers, **step.headers},
    }
    if isinstance(call, StartActivityInput):
        options |= {
            "task_queue": call.task_queue,
            "heartbeat_timeout": heartbeat or step.heartbeat_timeout,
            "disable_eager_execution": call.disable_eager_execution,
            "versioning_intent": call.versioning_intent,
            "priority": call.priority,
        }
    return dataclasses.replace(step, **options)


def _pad_timeout(timeout: timedelta | None) -> timedelta | None:
    return None if timeout is None else timeout + ATTEMPT_OVERHEAD


def _to_plain_activity_error(failure: BaseException, call: ActivityCallInput) -> BaseException | None:
    """Return the error that the call would raise without a saga, or None if there is no equivalent."""
    original = failure.__cause__
    if isinstance(original, ApplicationError):  # the wrapper added for an unusable result
        original = original.__cause__
    task = asyncio.current_task()
    is_cancelled = workflow.cancellation_reason() is not None or bool(task and task.cancelling())
    if isinstance(original, ActivityError) and not is_cancelled:
        return _rebuild_activity_error(original, call)
    if not (is_cancelled or isinstance(failure, asyncio.CancelledError)):
        return None
    error = make_activity_error(call.activity, "Activity cancelled", RetryState.CANCEL_REQUESTED)
    error.__cause__ = CancelledError("Activity cancelled")
    return error


def _rebuild_activity_error(original: ActivityError, call: ActivityCallInput) -> ActivityError:
    cause, state = original.cause, original.retry_state
    if isinstance(cause, ApplicationError) and _is_step_wrapper_error(cause) and cause.cause is not None:
        cause = cause.cause  # the activity's own error
        types = (call.retry_policy or RetryPolicy()).non_retryable_error_types or ()
        is_final = isinstance(cause, ApplicationError) and (cause.non_retryable or cause.type in types)
        if state is RetryState.NON_RETRYABLE_FAILURE and not is_final and not is_cancelled_exception(cause):
            state = RetryState(
                read_failed_attempt(original).retry_state or RetryState.MAXIMUM_ATTEMPTS_REACHED
            )
    error = ActivityError(
        original.message,
        scheduled_event_id=original.scheduled_event_id,
        started_event_id=original.started_event_id,
        identity=original.identity,
        activity_type=call.activity,
        activity_id=original.activity_id,
        retry_state=state,
    )
    error.__cause__ = cause
    return error


def _is_step_wrapper_error(error: ApplicationError) -> bool:
    return bool(error.details) and isinstance(error.details[0], Mapping) and "state" in error.details[0]
