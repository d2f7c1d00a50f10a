"""Runs one step, and settles it (determines whether it took effect) if its activity fails ambiguously."""

from __future__ import annotations

import asyncio
from typing import Any, NoReturn

from temporalio import workflow
from temporalio.exceptions import ActivityError, ApplicationError, is_cancelled_exception

from rescind.contract._catalogue import AnyTool
from rescind.contract._errors import SagaTakenOver, StepFailed, deepest, type_of_failure
from rescind.contract._models import Request
from rescind.protocol._formatting import is_short
from rescind.protocol._messages import NOBODYS, ForwardOrder, StepAnswer
from rescind.protocol._saga_activities import TAKEN_OVER
from rescind.protocol._states import GONE, RecordState
from rescind.protocol._step_record import Record
from rescind.saga import _step_activities
from rescind.saga._state import Stack


def raise_if_cancelled() -> None:
    """Raise a cancellation that the SDK dropped because the activity succeeded anyway.

    This covers cancellation of the workflow and of the calling task, for example by a timeout or a task group.
    """
    if workflow.cancellation_reason() is not None:
        raise asyncio.CancelledError(workflow.cancellation_reason())
    task = asyncio.current_task()
    if task is not None and task.cancelling():
        raise asyncio.CancelledError


async def take_effect(
    context: Stack, tool: AnyTool, record: Record, *, approval: str | None, asked: bool
) -> None:
    """Run a step's forward activity and record the outcome.

    Raises:
        StepFailed: The step is absent or in doubt, or its result is unusable.
        SagaTakenOver: This run no longer owns the saga.
        asyncio.CancelledError: The step was cancelled and has been settled.
    """
    params = ForwardOrder(
        **context.order(record).model_dump(), request=record.request, approval=approval, asked=asked
    )
    local = context.quick.take(tool)
    handle = _step_activities.forward(tool, record, params, local=local)
    try:
        result = await context.quick.answer(
            context.in_flight.answer(record.step, handle), name=tool.name, local=local
        )
    except ActivityError as error:
        await _failed(context, record, error)
    else:
        _applied(context, record, result)


async def settle(context: Stack, record: Record) -> StepAnswer:
    """Determine whether an `intended` step took effect, and update its record."""
    record.settlings += 1
    reversal, ref = record.reversal or NOBODYS, context.order(record)
    handle = _step_activities.settle(record, reversal, ref, record.settlings, context.task_queue)
    result = await context.in_flight.answer(f"{record.step}/settle", handle)
    context.quick.has_ended()
    if result.state is RecordState.APPLIED:
        _applied(context, record, result)
    else:
        context.turn(record, result.state, error=result.why)
    return result


async def _failed(context: Stack, record: Record, error: ActivityError) -> None:
    """Record the outcome of a failed activity. Return only if the step turns out to have succeeded."""
    message = deepest(error)
    record.error = message
    if type_of_failure(error) == TAKEN_OVER:
        raise SagaTakenOver(message) from error
    if _state_left(error) in GONE:
        context.turn(record, RecordState.ABSENT, error=message)
        _raise(record, error)
    result = await _settled(context, record, error)
    record.error = message if result.why is None else f"{message}; {result.why}"
    if result.state is not RecordState.APPLIED or result.result is None or _broke_contract(error):
        context.show("running")
        _raise(record, error, unusable=result.state is RecordState.APPLIED and result.why is not None)
    record.error = None


async def _settled(context: Stack, record: Record, error: ActivityError) -> StepAnswer:
    try:
        return await settle(context, record)
    except ActivityError as settle_error:
        if type_of_failure(settle_error) == TAKEN_OVER:
            raise SagaTakenOver(deepest(settle_error)) from settle_error
        _raise(record, error)


def _raise(record: Record, error: ActivityError, *, unusable: bool = False) -> NoReturn:
    """Raise the step's failure. An `unusable` result takes precedence over the last attempt's error as the cause."""
    if is_cancelled_exception(error):
        raise asyncio.CancelledError from error
    outcome = {
        RecordState.ABSENT: "the step had no effect",
        RecordState.APPLIED: "the step took effect and will be undone",
        RecordState.IN_DOUBT: "the outcome is unknown",
    }.get(record.state, "the outcome has not been determined yet")
    cause: BaseException = error
    if unusable:
        cause = ApplicationError(str(record.error), type=type_of_failure(error))
        cause.__cause__ = error
    raise StepFailed(
        f"{record.step} failed: {record.error} ({outcome})",
        step=record.step,
        absent=record.state is RecordState.ABSENT,
    ) from cause


def _applied(context: Stack, record: Record, result: StepAnswer) -> None:
    record.result, record.changed, record.recovered = result.result, result.changed, result.recovered
    context.turn(record, RecordState.APPLIED)


def _state_left(error: ActivityError) -> RecordState | None:
    details: Any = error.cause.details if isinstance(error.cause, ApplicationError) else ()
    state = details[0].get("state") if details and isinstance(details[0], dict) else None
    return RecordState(state) if state else None


def _broke_contract(error: ActivityError) -> bool:
    """Return whether the workflow must not continue with this step, even if it is applied."""
    return type_of_failure(error) in ("ContractBroken", "ResultTooLarge", "KeyReused")


def last_part(tool: str) -> str:
    """Return the last component of a dotted tool name."""
    return tool.rpartition(".")[2]


def in_words(tool: str, request: Request) -> str:
    """Return the tool name and the request's short fields. Long fields are visible in the activity input."""
    fields = (f"{name}={value}" for name, value in request if is_short(value))
    return " ".join((tool, *fields))
