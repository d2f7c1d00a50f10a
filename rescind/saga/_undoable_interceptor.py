"""Calls that stay as they were before there was a saga: those of activities with an undo become steps of it."""

from __future__ import annotations

import asyncio
import contextvars
import dataclasses
from collections.abc import Mapping
from datetime import timedelta
from types import SimpleNamespace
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

from rescind.adapters._payloads import read
from rescind.adapters._undoable import PARTS, UNDOABLE, Undoable
from rescind.contract._errors import StepFailed
from rescind.contract._tool import SLACK
from rescind.protocol._messages import ForwardOrder
from rescind.saga._child import handed_down
from rescind.saga._saga import Saga, saga_of_this_workflow
from rescind.saga._start_activity import activity_error

Asked = StartActivityInput | StartLocalActivityInput

_asked: contextvars.ContextVar[Asked | None] = contextvars.ContextVar("rescind_asked", default=None)
"""The call that the current task makes a step of; its options are those of the step's activity."""


class UnchangedCalls(WorkflowOutboundInterceptor):
    """In a saga's block, makes a step of each call of an activity that was declared by `undoable`.

    The caller sees what it sees without a saga: the activity's result, or an `ActivityError` with the original cause.
    """

    def start_activity(self, input: StartActivityInput) -> ActivityHandle[Any]:  # noqa: A002  (Temporal's own parameter name)
        """See base class."""
        asked = _asked.get()
        if asked is not None and input.args and isinstance(input.args[0], ForwardOrder):
            queue, saga = getattr(asked, "task_queue", None), saga_of_this_workflow()
            if queue and saga:
                saga.is_done_at(queue, input.args[0].step)
            return super().start_activity(_with_options(input, asked))
        return self._as_step(input) or super().start_activity(input)

    def start_local_activity(self, input: StartLocalActivityInput) -> ActivityHandle[Any]:  # noqa: A002  (Temporal's own parameter name)
        """See base class."""
        return self._as_step(input) or super().start_local_activity(input)

    async def start_child_workflow(self, input: StartChildWorkflowInput) -> ChildWorkflowHandle[Any, Any]:  # noqa: A002  (Temporal's own parameter name)
        """See base class."""
        part = _part.get()
        if part is not None and handed_down.get() is not None:
            summary = part.asked.static_summary or input.static_summary
            asked = dataclasses.replace(part.asked, ret_type=input.ret_type, static_summary=summary)
            part.started.set_result(started := await super().start_child_workflow(asked))
            return started
        saga = saga_of_this_workflow()
        if saga is None or not saga.takes_steps or handed_down.get() is not None or _is_ours(input):
            return await super().start_child_workflow(input)
        if input.workflow not in PARTS:
            saga.run_beside(input.workflow)
            return await super().start_child_workflow(input)
        part = _Part(saga, input)
        await workflow.wait([part.started, part], return_when=asyncio.FIRST_COMPLETED)
        if part.done() and not part.started.done():
            await part  # it was not started, and says why
        return part

    def _as_step(self, asked: Asked) -> Any:
        """A task that does the call as a step; None where it is to be made as ever."""
        saga = saga_of_this_workflow()
        if saga is None or not saga.takes_steps or _is_ours(asked):
            return None
        known = UNDOABLE.get(asked.activity)
        request = known.request(asked.args, workflow.payload_converter()) if known else None
        if known is None or request is None:
            saga.run_beside(asked.activity)
            return None
        return asyncio.create_task(_step(saga, known, request, asked))


async def _step(saga: Saga, known: Undoable, request: Any, asked: Asked) -> Any:
    _asked.set(asked)
    try:
        result = await saga.step(known.tool, request, name=known.name)
    except (StepFailed, asyncio.CancelledError) as failed:
        error = _as_before(failed, asked)
        if error is None:
            raise
        raise error from error.__cause__
    return read(result.value, asked.ret_type, workflow.payload_converter())


class _Part(ChildWorkflowHandle[Any, Any]):
    """A child workflow that is a step, as its caller sees any other."""

    def __init__(self, saga: Saga, asked: StartChildWorkflowInput) -> None:
        self.asked = asked
        self.started: asyncio.Future[ChildWorkflowHandle[Any, Any]] = (
            asyncio.get_running_loop().create_future()
        )
        super().__init__(self._run(saga))

    @property
    def id(self) -> str:
        return self.asked.id

    @property
    def first_execution_run_id(self) -> str | None:
        return self.started.result().first_execution_run_id

    async def signal(self, *args: Any, **options: Any) -> None:
        await self.started.result().signal(*args, **options)

    async def _run(self, saga: Saga) -> Any:
        _part.set(self)

        async def run(_: object, __: object) -> Any:
            """Stands for the workflow's run method, of which only the name is needed."""

        setattr(run, "__temporal_workflow_definition", SimpleNamespace(name=self.asked.workflow))
        try:
            result = await saga.child(run, None, id=self.asked.id)
        except (StepFailed, asyncio.CancelledError) as failed:
            told = failed.__cause__
            if isinstance(told, ChildWorkflowError):
                raise _child_error(told) from _in_the_child(told)
            if isinstance(told, WorkflowAlreadyStartedError):
                raise told from None
            raise
        return read(result, self.asked.ret_type, workflow.payload_converter())


_part: contextvars.ContextVar[_Part | None] = contextvars.ContextVar("rescind_part_asked", default=None)
"""The child workflow that the current task makes a step of."""


def _child_error(told: ChildWorkflowError) -> ChildWorkflowError:
    return ChildWorkflowError(
        told.message,
        namespace=told.namespace,
        workflow_id=told.workflow_id,
        run_id=told.run_id,
        workflow_type=told.workflow_type,
        initiated_event_id=told.initiated_event_id,
        started_event_id=told.started_event_id,
        retry_state=told.retry_state,
    )


def _in_the_child(told: ChildWorkflowError) -> BaseException | None:
    """The error that ended the child, which it wraps where it has undone its part."""
    cause = told.cause
    return cause.cause if isinstance(cause, ApplicationError) and cause.type == "SagaUndone" else cause


def _is_ours(asked: Asked | StartChildWorkflowInput) -> bool:
    """Whether Rescind itself asks, whose orders are models of its own."""
    return any(type(each).__module__.startswith("rescind.") for each in asked.args)


def _with_options(step: StartActivityInput, asked: Asked) -> StartActivityInput:
    """The step's activity with the options of the call; its tries are counted in the ledger."""
    policy = asked.retry_policy or RetryPolicy()
    heartbeat = getattr(asked, "heartbeat_timeout", None)
    kept = {"tries": policy.maximum_attempts, "beats_itself": heartbeat is not None}
    order: ForwardOrder = step.args[0].model_copy(update=kept)
    options: dict[str, Any] = {
        "args": [order],
        "activity_id": asked.activity_id or step.activity_id,
        "retry_policy": dataclasses.replace(policy, maximum_attempts=0),
        "start_to_close_timeout": _and_slack(asked.start_to_close_timeout),
        "schedule_to_close_timeout": _and_slack(asked.schedule_to_close_timeout),
        "schedule_to_start_timeout": asked.schedule_to_start_timeout,
        "summary": asked.summary or step.summary,
        "headers": {**asked.headers, **step.headers},
    }
    if isinstance(asked, StartActivityInput):
        options |= {
            "task_queue": asked.task_queue,
            "heartbeat_timeout": heartbeat or step.heartbeat_timeout,
            "disable_eager_execution": asked.disable_eager_execution,
            "versioning_intent": asked.versioning_intent,
            "priority": asked.priority,
        }
    return dataclasses.replace(step, **options)


def _and_slack(limit: timedelta | None) -> timedelta | None:
    return None if limit is None else limit + SLACK


def _as_before(failed: BaseException, asked: Asked) -> BaseException | None:
    """The error that the call raises without a saga; None where there is none such."""
    told = failed.__cause__
    if isinstance(told, ApplicationError):  # it says more of the step than its activity did
        told = told.__cause__
    task = asyncio.current_task()
    is_cancelled = workflow.cancellation_reason() is not None or bool(task and task.cancelling())
    if isinstance(told, ActivityError) and not is_cancelled:
        return _activity_error(told, asked)
    if not (is_cancelled or isinstance(failed, asyncio.CancelledError)):
        return None
    error = activity_error(asked.activity, "Activity cancelled", RetryState.CANCEL_REQUESTED)
    error.__cause__ = CancelledError("Activity cancelled")
    return error


def _activity_error(told: ActivityError, asked: Asked) -> ActivityError:
    cause, state = told.cause, told.retry_state
    if isinstance(cause, ApplicationError) and _left_by_a_step(cause) and cause.cause is not None:
        cause = cause.cause  # what the activity itself has raised
        types = (asked.retry_policy or RetryPolicy()).non_retryable_error_types or ()
        is_final = isinstance(cause, ApplicationError) and (cause.non_retryable or cause.type in types)
        if state is RetryState.NON_RETRYABLE_FAILURE and not is_final and not is_cancelled_exception(cause):
            state = RetryState.MAXIMUM_ATTEMPTS_REACHED
    error = ActivityError(
        told.message,
        scheduled_event_id=told.scheduled_event_id,
        started_event_id=told.started_event_id,
        identity=told.identity,
        activity_type=asked.activity,
        activity_id=told.activity_id,
        retry_state=state,
    )
    error.__cause__ = cause
    return error


def _left_by_a_step(error: ApplicationError) -> bool:
    return bool(error.details) and isinstance(error.details[0], Mapping) and "state" in error.details[0]
