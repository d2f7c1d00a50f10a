"""Turns ordinary calls to `undoable` activities and `saga_part` workflows into saga steps."""

from __future__ import annotations

import asyncio
import contextvars
import dataclasses
from typing import Any

from temporalio import workflow
from temporalio.exceptions import (
    ApplicationError,
    ChildWorkflowError,
    WorkflowAlreadyStartedError,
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
from rescind.protocol._payloads import ForwardInput
from rescind.saga._agent_requests import track_activity_call
from rescind.saga._child import pending_child_header
from rescind.saga._declaration_changes import is_declared_step, note_untracked_call
from rescind.saga._intercepted_call import (
    ActivityCallInput,
    apply_call_options,
    to_plain_activity_error,
)
from rescind.saga._saga import Saga, get_current_saga, get_saga_context
from rescind.saga._setup_checks import warn_about_call_outside_saga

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
            if (saga := get_current_saga()) and (queue := getattr(call, "task_queue", None)):
                saga.is_done_at(queue, input.args[0].step)
            return super().start_activity(apply_call_options(input, call))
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
        if input.workflow not in CHILD_SAGA_WORKFLOWS or not is_declared_step(f"child:{input.workflow}"):
            note_untracked_call(f"child:{input.workflow}")
            saga.run_beside(input.workflow)
            return await super().start_child_workflow(input)
        handle = _ChildSagaHandle(saga, input)
        await workflow.wait([handle.started, handle], return_when=asyncio.FIRST_COMPLETED)
        if handle.done() and not handle.started.done():
            await handle  # raises the reason why the child did not start
        return handle

    def _start_as_step(self, call: ActivityCallInput) -> Any:
        """Return a task that runs the call as a step, or None if the call should proceed unchanged."""
        if is_internal_call(call):
            return None
        saga, activity = get_current_saga(), UNDOABLE_ACTIVITIES.get(call.activity)
        if saga and activity:
            request = activity.build_request(call.args, workflow.payload_converter())
            if request is not None and is_declared_step(call.activity, is_retired=activity.declared.retired):
                return asyncio.create_task(_run_call_as_step(saga, activity, request, call))
        if saga:
            note_untracked_call(call.activity)
            track_activity_call(get_saga_context(saga), call)
        elif activity and not activity.declared.retired:
            warn_about_call_outside_saga(call.activity)
        return None


async def _run_call_as_step(
    saga: Saga, activity: UndoableActivity, request: Any, call: ActivityCallInput
) -> Any:
    _intercepted_call.set(call)
    try:
        result = await saga.step(activity.tool, request, name=activity.name)
    except (StepFailed, asyncio.CancelledError) as failure:
        error = to_plain_activity_error(failure, call)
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
