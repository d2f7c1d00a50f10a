"""A saga as a step of another: a child workflow writes into the root's saga and is undone with it."""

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
    """What a child saga's workflow answers to the saga around it.

    Attributes:
        result: The workflow's own result as JSON.
        part: Which of its steps stand.
    """

    model_config = ConfigDict(frozen=True)

    result: JsonValue
    part: EarlierRuns


async def run_child(
    stack: Stack,
    run: Callable[[Any, Arg], Awaitable[Out]],
    arg: Arg,
    *,
    name: str | None,
    id: str | None,  # noqa: A002  (Temporal's own parameter name)
) -> Out:
    """Run a workflow whose saga is a part of this one, and push its record on the stack.

    Raises:
        StepFailed: It has failed; `absent` says whether nothing of it is left.
        SagaTakenOver: Somebody else works on this saga now.
        asyncio.CancelledError: It was cancelled, and has closed.
    """
    kind = str(getattr(run, "__temporal_workflow_definition").name)
    record = stack.push(name or kind, "", f"the saga of the workflow {kind}")
    record.is_saga = True
    child = id or _id_of_child(f"{workflow.info().workflow_id}/{record.step}")
    with stack.running(record):
        with stack.outbox.sent():
            answer = await _answered(stack, record, kind, arg, child)
        stack.parts[record.step] = answer.part
        stack.ran_beside(answer.part.beside)
        record.changed = False
        stack.turn(record, RecordState.APPLIED)
        raise_if_cancelled()
        result: Out = TypeAdapter(get_type_hints(run).get("return", Any)).validate_json(
            to_json(answer.result)
        )
        return result


def _id_of_child(whole: str) -> str:
    fitting = shortened(whole)
    return fitting if fitting == whole or workflow.patched(SHORT_IDS) else whole


async def _answered(stack: Stack, record: Record, kind: str, arg: object, child: str) -> ChildAnswer:
    under = PlaceInRoot(
        saga=stack.saga,
        epoch=stack.epoch,
        step=record.step,
        seq=record.seq,
        undoable_only=stack.undoable_only,
    )
    task = asyncio.ensure_future(_run(EarlierRuns(under=under).payload(), kind, arg, child, record.summary))
    try:
        return await stack.in_flight.answer(record.step, task)
    except WorkflowAlreadyStartedError as error:
        stack.turn(record, RecordState.ABSENT, error=f"a workflow with the id {child} is running already")
        _raise(record, error)
    except ChildWorkflowError as error:
        _turn(stack, record, error)
        _raise(record, error)


async def _run(header: Payload, kind: str, arg: object, child: str, summary: str) -> ChildAnswer:
    handed_down.set(header)
    started = await workflow.start_child_workflow(
        kind, arg, id=child, result_type=ChildAnswer, static_summary=short(in_markdown(summary))
    )
    answer: ChildAnswer = await end_of(started)
    return answer


def _turn(stack: Stack, record: Record, error: ChildWorkflowError) -> None:
    """Say what the child has left: it undoes its part itself, unless it was ended from outside."""
    cause: BaseException | None = error.cause
    kind = type_of_failure(cause) if cause else None
    if kind == TAKEN_OVER:
        raise SagaTakenOver(deepest(error)) from error
    if isinstance(cause, ApplicationError) and kind in ("SagaUndone", "UndoIncomplete"):
        stack.ran_beside(SagaReport.model_validate(cause.details[0]).beside)
    nothing_left = kind == "SagaUndone" or is_cancelled_exception(error)
    stack.turn(record, RecordState.ABSENT if nothing_left else RecordState.IN_DOUBT, error=deepest(error))


def _raise(record: Record, error: BaseException) -> NoReturn:
    if is_cancelled_exception(error):
        raise asyncio.CancelledError from error
    absent = record.state is RecordState.ABSENT
    known = (
        "nothing of it is left"
        if absent
        else "something of it stands, or may stand, so this saga can't go on"
    )
    raise StepFailed(
        f"{record.step} failed: {record.error} ({known})", step=record.step, absent=absent
    ) from error


_FIRST_LOOK = timedelta(seconds=30)


_LONGEST_PAUSE = timedelta(hours=1)
"""A child is looked for after the first, then after twice as long each time: two events for a short child, and some
two hundred a day for a long one."""


_ON_ITS_WAY = timedelta(seconds=10)
"""How long the word of a child that has closed may take."""


async def end_of(child: ChildWorkflowHandle[Any, Out]) -> Out:
    """Wait for a child's end as `await child` does, and notice one that nobody tells.

    Terminating a workflow terminates its children. A run that is reset to before their end takes them for running,
    and Temporal (seen with server 1.32) never tells it that they have closed. So Temporal is asked now and then.

    Raises:
        temporalio.exceptions.ChildWorkflowError: It has failed, or has closed and this run was not told how.
        asyncio.CancelledError: It was cancelled, and has closed.
    """
    untold = asyncio.ensure_future(_closed_untold(child))
    first = workflow.wait([child, untold], return_when=asyncio.FIRST_COMPLETED)
    await shielded(asyncio.ensure_future(first), child.cancel)
    if not child.done():
        raise _untold(child)
    untold.cancel()
    return await child


async def _closed_untold(child: ChildWorkflowHandle[Any, Any]) -> None:
    """Return when Temporal says that the child has closed, and has had the time to tell this run."""
    pause = _FIRST_LOOK
    while True:
        await workflow.sleep(pause, summary=short(f"then see whether {child.id} still runs"))
        order = ChildOrder(child=f"{child.id}/{child.first_execution_run_id}")
        if await start_errand(HAS_CLOSED, order, None, f"does {order.child} still run?"):
            await workflow.sleep(_ON_ITS_WAY)
            return
        pause = min(2 * pause, _LONGEST_PAUSE)


def _untold(child: ChildWorkflowHandle[Any, Any]) -> ChildWorkflowError:
    """The error that Temporal would have given, had it told this run."""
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
        f"{child.id} has closed, and Temporal has not told this run how: it was reset to before that, it seems"
    )
    return error
