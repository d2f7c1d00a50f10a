"""Child sagas: child workflows whose steps are recorded in the root saga and undone with it."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import Any, NoReturn, TypeVar, get_type_hints

from pydantic import BaseModel, ConfigDict, JsonValue, TypeAdapter
from pydantic_core import to_json
from temporalio import workflow
from temporalio.api.common.v1 import Payload
from temporalio.exceptions import (
    ApplicationError,
    ChildWorkflowError,
    TerminatedError,
    WorkflowAlreadyStartedError,
    is_cancelled_exception,
)
from temporalio.workflow import ChildWorkflowHandle

from rescind._temporal_compat import get_workflow_name
from rescind.contract._errors import SagaTakenOver, StepFailed, deepest, type_of_failure
from rescind.protocol._activity_spec import short
from rescind.protocol._checkpoint import EarlierRuns, PlaceInRoot
from rescind.protocol._formatting import in_markdown
from rescind.protocol._keys import shortened
from rescind.protocol._messages import ChildOrder
from rescind.protocol._report import SagaReport
from rescind.protocol._saga_activities import HAS_CLOSED, TAKEN_OVER
from rescind.protocol._states import RecordState
from rescind.protocol._step_record import Record
from rescind.saga._concurrency import shielded
from rescind.saga._start_activity import SHORT_IDS, start_errand
from rescind.saga._state import Stack
from rescind.saga._step import raise_if_cancelled

Arg = TypeVar("Arg")
Out = TypeVar("Out")


handed_down: contextvars.ContextVar[Payload | None] = contextvars.ContextVar("rescind_child", default=None)
"""The header for the child workflow that is being started; the interceptor adds it."""


class ChildAnswer(BaseModel):
    """A child workflow's own `result`, with the checkpoint of its applied steps in `part`."""

    model_config = ConfigDict(frozen=True)

    result: JsonValue
    part: EarlierRuns


async def run_child(
    context: Stack,
    run: Callable[[Any, Arg], Awaitable[Out]] | str,
    arg: Arg,
    *,
    name: str | None,
    id: str | None,  # noqa: A002  (Temporal's own parameter name)
) -> Out:
    """Run a child saga, given its run method or workflow type, as a step. See `Saga.child` for the errors."""
    workflow_type = run if isinstance(run, str) else get_workflow_name(run)
    record = context.push(name or workflow_type, "", f"child saga {workflow_type}")
    record.is_saga = True
    child_id = id or _id_of_child(f"{workflow.info().workflow_id}/{record.step}")
    with context.running(record):
        with context.outbox.sent():
            child_result = await _answered(context, record, workflow_type, arg, child_id)
        context.parts[record.step] = child_result.part
        context.ran_beside(child_result.part.beside)
        record.changed = False
        context.turn(record, RecordState.APPLIED)
        raise_if_cancelled()
        result_type: Any = Any if isinstance(run, str) else get_type_hints(run).get("return", Any)
        result: Out = TypeAdapter(result_type).validate_json(to_json(child_result.result))
        return result


def _id_of_child(full_id: str) -> str:
    short_id = shortened(full_id)
    return short_id if short_id == full_id or workflow.patched(SHORT_IDS) else full_id


async def _answered(
    context: Stack, record: Record, workflow_type: str, arg: object, child_id: str
) -> ChildAnswer:
    parent = PlaceInRoot(
        saga=context.saga,
        epoch=context.epoch,
        step=record.step,
        seq=record.seq,
        undoable_only=context.undoable_only,
    )
    task = asyncio.ensure_future(
        _run(EarlierRuns(under=parent).payload(), workflow_type, arg, child_id, record.summary)
    )
    try:
        return await context.in_flight.answer(record.step, task)
    except WorkflowAlreadyStartedError as error:
        context.turn(
            record, RecordState.ABSENT, error=f"a workflow with the ID {child_id} is already running"
        )
        _raise(record, error)
    except ChildWorkflowError as error:
        _turn(context, record, error)
        _raise(record, error)


async def _run(header: Payload, workflow_type: str, arg: object, child_id: str, summary: str) -> ChildAnswer:
    handed_down.set(header)
    handle = await workflow.start_child_workflow(
        workflow_type, arg, id=child_id, result_type=ChildAnswer, static_summary=short(in_markdown(summary))
    )
    child_result: ChildAnswer = await end_of(handle)
    return child_result


def _turn(context: Stack, record: Record, error: ChildWorkflowError) -> None:
    """Set the step's state from the child's failure. A child undoes its own steps unless it was terminated."""
    cause: BaseException | None = error.cause
    failure_type = type_of_failure(cause) if cause else None
    if failure_type == TAKEN_OVER:
        raise SagaTakenOver(deepest(error)) from error
    if isinstance(cause, ApplicationError) and failure_type in ("SagaUndone", "UndoIncomplete"):
        context.ran_beside(SagaReport.model_validate(cause.details[0]).beside)
    nothing_left = failure_type == "SagaUndone" or is_cancelled_exception(error)
    context.turn(record, RecordState.ABSENT if nothing_left else RecordState.IN_DOUBT, error=deepest(error))


def _raise(record: Record, error: BaseException) -> NoReturn:
    if is_cancelled_exception(error):
        raise asyncio.CancelledError from error
    absent = record.state is RecordState.ABSENT
    outcome = "no effects remain" if absent else "effects may remain, so this saga cannot continue"
    raise StepFailed(
        f"{record.step} failed: {record.error} ({outcome})", step=record.step, absent=absent
    ) from error


_FIRST_LOOK = timedelta(seconds=30)
_LONGEST_PAUSE = timedelta(hours=1)
"""The interval doubles up to this limit: two events for a short child, about 200 a day for a long one."""

_ON_ITS_WAY = timedelta(seconds=10)


async def end_of(child: ChildWorkflowHandle[Any, Out]) -> Out:
    """Await a child workflow, and poll in case its close event never arrives.

    Terminating a workflow terminates its children. If the parent is then reset to an earlier point, it considers them
    running, and Temporal (observed with server 1.32) never delivers their close events.

    Raises:
        temporalio.exceptions.ChildWorkflowError: The child failed, or closed without an event in this run.
        asyncio.CancelledError: The child was cancelled and has closed.
    """
    poller = asyncio.ensure_future(_closed_untold(child))
    first = workflow.wait([child, poller], return_when=asyncio.FIRST_COMPLETED)
    await shielded(asyncio.ensure_future(first), child.cancel)
    if not child.done():
        raise _untold(child)
    poller.cancel()
    return await child


async def _closed_untold(child: ChildWorkflowHandle[Any, Any]) -> None:
    """Return once the child has closed and its close event has had time to arrive."""
    interval = _FIRST_LOOK
    while True:
        await workflow.sleep(interval, summary=short(f"wait before polling {child.id}"))
        params = ChildOrder(child=f"{child.id}/{child.first_execution_run_id}")
        if await start_errand(HAS_CLOSED, params, None, f"check whether {params.child} has closed"):
            await workflow.sleep(_ON_ITS_WAY)
            return
        interval = min(2 * interval, _LONGEST_PAUSE)


def _untold(child: ChildWorkflowHandle[Any, Any]) -> ChildWorkflowError:
    info = workflow.info()
    error = ChildWorkflowError(
        "Child Workflow execution closed",
        namespace=info.namespace,
        workflow_id=child.id,
        run_id=child.first_execution_run_id or "",
        workflow_type="",
        initiated_event_id=0,
        started_event_id=0,
        retry_state=None,
    )
    error.__cause__ = TerminatedError(
        f"{child.id} closed, but this run received no close event, probably because the run was reset"
    )
    return error
