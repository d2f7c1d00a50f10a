"""Recognizes a workflow's own call to a step's compensation, so that the compensation runs only once."""

from __future__ import annotations

import asyncio
import sys
from dataclasses import dataclass
from typing import Any

from pydantic import JsonValue
from temporalio import worker, workflow
from temporalio.exceptions import ActivityError, ApplicationError, RetryState

from rescind.adapters._declaration import ActivityAdapter
from rescind.adapters._signature import AdaptedSignature
from rescind.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind.adapters._value_encoding import decode_value, encode_value
from rescind.contract._errors import get_cause_message, raise_if_taken_over
from rescind.contract._models import Restoration
from rescind.protocol._payloads import ExplicitUndoResult, UndoInput
from rescind.protocol._states import CLEARED_STATES, RecordState
from rescind.protocol._step_record import Record
from rescind.saga._block import SagaBlock
from rescind.saga._concurrency import run_shielded, wait_shielded
from rescind.saga._intercepted_call import ActivityCallInput, get_call_queue, rebuild_activity_error
from rescind.saga._registry import current_handler
from rescind.saga._start_activity import make_activity_error
from rescind.saga._step_activities import start_activity_with_undo_options

_EXPLICIT_UNDO_PATCH = "rescind-explicit-undo"

_MAX_ENDED_SAGAS = 20
"""How many undone sagas are remembered for an `except` clause around their block."""

_COMPENSATED_STATES = (RecordState.APPLIED, RecordState.UNDOING, RecordState.UNDONE, RecordState.STUCK)


@dataclass(frozen=True, slots=True)
class UndoableStep:
    """A step that a call to an `undoable` activity made."""

    record: Record
    adapter: ActivityAdapter
    queue: str


class ExplicitUndos:
    """The steps of one workflow run whose compensation the workflow has not called itself."""

    def __init__(self) -> None:
        self._steps: dict[SagaBlock, dict[str | None, dict[str, UndoableStep]]] = {}
        """By saga, then by the name of the compensation, then by step."""

    def track(self, block: SagaBlock, step: UndoableStep) -> None:
        """Remember a step that has started."""
        if block not in self._steps:
            kept = [saga for saga in self._steps if saga.has_ended and not saga.is_sealed][-_MAX_ENDED_SAGAS:]
            self._steps = {
                saga: steps for saga, steps in self._steps.items() if not saga.has_ended or saga in kept
            }
        by_undo = self._steps.setdefault(block, {})
        by_undo.setdefault(step.adapter.declared.undo_name, {})[step.record.step] = step

    def forget_ended(self, undo_name: str | None) -> None:
        """Let later calls to a compensation run, because its activity was called again outside a saga."""
        for block, by_undo in self._steps.items():
            if block.is_ending:
                by_undo.pop(undo_name, None)

    def start(self, call: ActivityCallInput, current: SagaBlock | None) -> asyncio.Task[Any] | None:
        """Return a task that stands in for the call if it compensates a step, or None."""
        for block in sorted(self._steps, key=lambda saga: saga is current)[::-1]:
            steps = self._steps[block].get(call.activity, {})
            if not steps or not (block is current or _is_cleaning_up_after(block)):
                continue
            step = next((step for step in reversed(steps.values()) if _is_undone_by(step, call)), None)
            if step is None:
                continue
            if call.activity in UNDOABLE_ACTIVITIES and current and not current.is_ending:
                return None  # the call is a step of its own, such as a credit after a debit
            if not workflow.patched(_EXPLICIT_UNDO_PATCH):
                return None
            del steps[step.record.step]
            return asyncio.create_task(_undo_once(block, step, call, steps))
        return None


def _is_cleaning_up_after(block: SagaBlock) -> bool:
    """Return whether the caller has left a failed block. After a keyed saga, only `except` and `finally` count."""
    is_in_scope = not block.context.key or sys.exception() is not None
    return (
        block.context.closed
        and not block.is_sealed
        and block.handler is current_handler.get()
        and is_in_scope
    )


def _is_undone_by(step: UndoableStep, call: ActivityCallInput) -> bool:
    if step.record.state not in _COMPENSATED_STATES or step.queue != get_call_queue(call):
        return False
    converter = workflow.payload_converter()
    try:
        pairs = _pair_arguments(step, call)
        return all(
            encode_value(expected, converter) == encode_value(given, converter) for expected, given in pairs
        )
    except Exception:  # noqa: BLE001  (an argument is missing, or `undo_args` cannot run in a workflow)
        return False


def _pair_arguments(step: UndoableStep, call: ActivityCallInput) -> list[tuple[Any, Any]]:
    """Pair the arguments that identify the step with the call's. Others, such as a reason, may differ."""
    declared, record = step.adapter.declared, step.record
    fields = record.request if isinstance(record.request, dict) else {}
    result = record.result.get("value") if isinstance(record.result, dict) else None
    expected = step.adapter.derive_undo_arguments(fields, result)
    if isinstance(declared.undo, str):  # its parameters are known only to its worker
        expected = expected if declared.undo_args else declared.signature.to_positional(fields)
        return list(zip(expected, call.args, strict=False))
    parameters = list(AdaptedSignature(declared.undo, declared.name).parameters.values())
    given = [*call.args, *(item.default for item in parameters[len(call.args) :])]
    optional = {
        position for position, item in enumerate(parameters) if item.name not in declared.signature.parameters
    }
    return [
        (value, given[position])
        for position, value in enumerate(expected)
        if declared.undo_args or position not in optional
    ]


async def _undo_once(
    block: SagaBlock, step: UndoableStep, call: ActivityCallInput, unclaimed: dict[str, UndoableStep]
) -> Any:
    try:
        value = await run_shielded(_undo_unless_undone(block, step.record, call))
    except ActivityError:
        unclaimed[step.record.step] = step  # reconciliation retries it, so the workflow must not
        raise
    return decode_value(value, call.ret_type, workflow.payload_converter())


async def _undo_unless_undone(block: SagaBlock, record: Record, call: ActivityCallInput) -> JsonValue:
    context = block.context
    async with context.undo_lock:
        if record.state is RecordState.APPLIED and not context.closed:
            return await _run_compensation(block, record, call)
    await wait_shielded(lambda: block.has_ended or not context.closed)
    if record.state in CLEARED_STATES or (block.has_ended and not block.is_incomplete):
        workflow.logger.info(
            "%s was not run again: the saga has already undone %s", call.activity, record.step
        )
        return None
    message = (
        f"{call.activity} was not run again: the undo of {record.step} needs an operator: {record.error}"
    )
    error = make_activity_error(call.activity, "Activity task failed", RetryState.NON_RETRYABLE_FAILURE)
    raise error from ApplicationError(message, type="Stuck", non_retryable=True)


async def _run_compensation(block: SagaBlock, record: Record, call: ActivityCallInput) -> JsonValue:
    context, spec = block.context, record.reversal
    assert spec is not None  # noqa: S101  (this run started the step)
    arguments = [encode_value(arg, workflow.payload_converter()) for arg in call.args]
    params = UndoInput(**context.make_step_ref(record).model_dump(), whole=False, arguments=arguments)
    record.undoings += 1
    context.set_state(record, RecordState.UNDOING)
    name, activity_id, summary = str(spec.compensate), f"{record.step}/undo", f"undo: {record.summary}"
    try:
        result = await start_activity_with_undo_options(
            name, params, ExplicitUndoResult, activity_id, summary, reversal=spec, queue=context.task_queue
        )
    except ActivityError as error:
        raise_if_taken_over(error)
        context.set_state(record, RecordState.STUCK, error=get_cause_message(error))
        plain = rebuild_activity_error(error, call)
        raise plain from plain.__cause__
    record.restoration = Restoration(grade=result.grade, detail=result.detail)
    context.set_state(record, RecordState.UNDONE)
    return result.value


class ExplicitUndoInterceptor(worker.WorkflowOutboundInterceptor):
    """Precedes the interceptors that make calls steps."""
