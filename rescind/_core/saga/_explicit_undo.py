"""Recognizes a workflow's own call to a step's compensation, so that the compensation runs only once."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from pydantic import JsonValue
from temporalio import worker, workflow
from temporalio.exceptions import ActivityError, ApplicationError, RetryState
from temporalio.workflow import NexusOperationHandle

from rescind._core.adapters._compensation_calls import (
    CompensationCall,
    Declaration,
    find_compensated_tools,
    is_compensation_of,
)
from rescind._core.adapters._remote import find_remote_declaration
from rescind._core.adapters._signature import decode_value, encode_value
from rescind._core.adapters._step_kind import is_remote_tool
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind._core.contract._errors import get_cause_message, raise_if_taken_over
from rescind._core.contract._models import Restoration
from rescind._core.protocol._keys import shorten_id
from rescind._core.protocol._payloads import ExplicitUndoResult, UndoInput
from rescind._core.protocol._report import Record, StepCounts
from rescind._core.protocol._saga_activities import (
    COMPENSATED_STATES,
    FIND_COMPENSATED_STEP_ACTIVITY,
    RECORD_EXPLICIT_UNDO_ACTIVITY,
    FindCompensatedStepInput,
    RecordExplicitUndoInput,
)
from rescind._core.protocol._states import CLEARED_STATES, RecordState
from rescind._core.saga._block import SagaBlock
from rescind._core.saga._concurrency import run_shielded, wait_shielded
from rescind._core.saga._intercepted_call import ActivityCallInput, get_call_queue, rebuild_activity_error
from rescind._core.saga._patches import MAX_MARKER_NAME_BYTES, Marker, Patch
from rescind._core.saga._registry import current_handler, find_unkeyed_block
from rescind._core.saga._remote_step import NexusTaskHandle
from rescind._core.saga._saga import get_current_saga
from rescind._core.saga._scheduling import (
    make_activity_error,
    start_activity_with_undo_options,
    start_internal_activity,
)
from rescind._core.saga._state import SagaContext
from rescind._core.saga._unwind import make_record_from_effect

_MAX_ENDED_SAGAS = 20
"""How many undone sagas are remembered for an `except` clause around their block."""


@dataclass(frozen=True, slots=True)
class _Call:
    """An activity or Nexus call. `send` makes it unchanged."""

    name: str
    service: str | None
    target: str
    args: list[Any]
    result_type: Any
    send: Callable[[], Awaitable[Any]]
    activity: ActivityCallInput | None = None

    def encode(self) -> CompensationCall:
        arguments = [encode_value(arg, workflow.payload_converter()) for arg in self.args]
        return CompensationCall(name=self.name, service=self.service, target=self.target, arguments=arguments)

    def find_declaration(self) -> Declaration | None:
        remote = find_remote_declaration(self.service, self.name, self.target)
        return remote or (None if self.service else UNDOABLE_ACTIVITIES.get(self.name))


@dataclass(slots=True)
class _Claims:
    """The `steps` of one saga that a call has matched, and the `tools` whose steps no call may match any more."""

    steps: set[str] = field(default_factory=set[str])
    tools: set[str] = field(default_factory=set[str])


class CompensationMatcher:
    """Makes a run's calls to compensations the undos of their steps. Any other call is left to `start`."""

    def __init__(self) -> None:
        self._claims: dict[SagaBlock, _Claims] = {}

    def start_activity(self, call: ActivityCallInput, start: Callable[[], Any]) -> Any:
        """Return the handle for an activity call."""
        wanted = _Call(call.activity, None, get_call_queue(call), list(call.args), call.ret_type, start, call)
        return self._start_undo(wanted) or start()

    async def start_operation(
        self,
        call: worker.StartNexusOperationInput[Any, Any],
        start: Callable[[], Awaitable[NexusOperationHandle[Any]]],
    ) -> NexusOperationHandle[Any]:
        """Return the handle for a Nexus call."""

        async def send() -> Any:
            return await (await start())

        wanted = _Call(call.operation_name, call.service, call.endpoint, [call.input], call.output_type, send)
        task = self._start_undo(wanted)
        return NexusTaskHandle(task) if task else await start()

    def track(self, *blocks: SagaBlock | None) -> None:
        """Remember the sagas whose steps a later call may compensate."""
        for block in blocks:
            if block and block not in self._claims:
                ended = [saga for saga in self._claims if saga.has_ended and saga.context.key]
                kept = [saga for saga in ended if not saga.is_sealed][-_MAX_ENDED_SAGAS:]
                self._claims = {
                    saga: claims for saga, claims in self._claims.items() if saga in kept or saga not in ended
                } | {block: _Claims()}

    def _start_undo(self, call: _Call) -> asyncio.Task[Any] | None:
        """Return a task that stands in for the call if it may compensate a step, or None."""
        declaration, tools = call.find_declaration(), find_compensated_tools(call.service, call.name)
        if not (declaration or tools):
            return None
        saga = get_current_saga()
        current = saga._block if saga else None  # pyright: ignore[reportPrivateUsage]  # noqa: SLF001  (not part of the public class)
        self.track(find_unkeyed_block(), current)
        if declaration and current and not current.is_ending:
            # It is a step of its own even if it is also a compensation, such as a credit after a debit.
            return None
        if tools and (task := self._match(call, tools, current)):
            return task
        for block, claims in self._claims.items():
            if declaration and block.is_ending:  # a later compensation is meant for this call
                claims.tools.add(declaration.tool.name)
        return None

    def _match(
        self, call: _Call, tools: Mapping[str, Declaration], current: SagaBlock | None
    ) -> asyncio.Task[Any] | None:
        untracked = {name for block in self._claims for name in block.context.untracked_calls}
        # The call may be meant to undo an untracked one.
        is_ambiguous = any(item.name in untracked for item in tools.values())
        candidates = [
            (block, claims)
            for block, claims in sorted(self._claims.items(), key=lambda item: item[0] is current)[::-1]
            if (block is current or (_is_cleaning_up_after(block) and not is_ambiguous))
            and claims.tools.isdisjoint(tools)
        ]
        for block, claims in candidates:
            if record := _find_record(block, claims, call.encode(), tools):
                if not Patch.EXPLICIT_UNDO.is_active():
                    return None
                claims.steps.add(record.step)
                return asyncio.create_task(_undo_once(block, claims, record, call))
        for block, claims in candidates:
            context = block.context
            has_others = context.inherited.numbers or any(record.is_saga for record in context.records)
            if has_others and Marker.COMPENSATION.is_active(shorten_id(call.name, MAX_MARKER_NAME_BYTES)):
                return asyncio.create_task(_undo_step_in_ledger(block, claims, call))
        return None


def _is_cleaning_up_after(block: SagaBlock) -> bool:
    """Return whether the caller has left the block. After a keyed saga, only `except` and `finally` count."""
    if block.is_sealed:
        return not block.context.key
    is_in_scope = not block.context.key or sys.exception() is not None
    return block.context.closed and block.handler is current_handler.get() and is_in_scope


def _find_record(
    block: SagaBlock, claims: _Claims, call: CompensationCall, tools: Mapping[str, Declaration]
) -> Record | None:
    states = (RecordState.APPLIED,) if block.is_sealed else COMPENSATED_STATES
    is_unwinding = block.context.closed and not block.is_sealed
    for record in reversed(block.context.records):
        if record.tool in tools and record.state in states and record.step not in claims.steps:
            queue = (record.reversal.queue if record.reversal else None) or workflow.info().task_queue
            must_be_whole = record.state is RecordState.APPLIED and not is_unwinding
            if is_compensation_of(
                call, tools[record.tool], record.request, record.result, queue, must_be_whole=must_be_whole
            ):
                return record
    return None


async def _undo_step_in_ledger(block: SagaBlock, claims: _Claims, call: _Call) -> Any:
    record = await run_shielded(_claim_step_in_ledger(block, claims, call))
    if record is None:
        _raise_if_task_cancelled()
    return await (_undo_once(block, claims, record, call) if record else call.send())


async def _claim_step_in_ledger(block: SagaBlock, claims: _Claims, call: _Call) -> Record | None:
    """Find the call's step among those of earlier runs and child sagas, whose arguments only the ledger has."""
    context = block.context
    await wait_shielded(lambda: block.has_ended or not context.closed)
    async with context.undo_lock:
        params = FindCompensatedStepInput(
            saga=context.saga,
            epoch=context.epoch,
            call=call.encode(),
            inherited=context.inherited,
            children=[record.step for record in context.records if record.is_saga and not record.running],
            claimed=sorted(claims.steps),
        )
        summary = f"find the step that {call.name} undoes"
        found = await start_internal_activity(FIND_COMPENSATED_STEP_ACTIVITY, params, None, summary)
        if not found.standing:
            return None
        record = make_record_from_effect(found.standing[0], "from an earlier run or a child saga")
        claims.steps.add(record.step)
        if record.state is RecordState.APPLIED and not context.closed:
            _move_to_records(context, record)
        return record


def _move_to_records(context: SagaContext, record: Record) -> None:
    """Take a step out of its checkpoint, which the seal expects to be applied."""
    context.records.append(record)
    for child, checkpoint in context.child_checkpoints.items():
        if record.step.startswith(f"{child}/"):
            context.child_checkpoints[child] = checkpoint.without(record.step.removeprefix(f"{child}/"))
            return
    before = context.inherited
    context.inherited = before.without(record.step.removeprefix(before.step_prefix))
    context.unlisted_counts -= StepCounts(steps=before.steps - context.inherited.steps, standing=1)


async def _undo_once(block: SagaBlock, claims: _Claims, record: Record, call: _Call) -> Any:
    try:
        if block.is_sealed and block.context.closed:
            return await _send_and_record(block.context, record, call)
        value = await run_shielded(_undo_unless_undone(block, record, call))
    except ActivityError:
        claims.steps.discard(record.step)  # the workflow's next attempt must match it again
        raise
    _raise_if_task_cancelled()
    return decode_value(value, call.result_type, workflow.payload_converter())


async def _send_and_record(context: SagaContext, record: Record, call: _Call) -> Any:
    """Make the call after the commit. A sealed saga is still undone if its workflow fails, and must skip this step."""
    result = await call.send()

    async def record_undo() -> None:
        params = RecordExplicitUndoInput(
            saga=context.saga, epoch=context.epoch, step=context.make_step_ref(record)
        )
        summary = f"record the undo of {record.step}"
        recorded = await start_internal_activity(RECORD_EXPLICIT_UNDO_ACTIVITY, params, None, summary)
        record.state = recorded.state

    # A remote call lacks the step's key, and so may have done nothing.
    if not is_remote_tool(record.tool):
        await run_shielded(record_undo())
        _raise_if_task_cancelled()
    return result


def _raise_if_task_cancelled() -> None:
    """Raise a cancellation that `run_shielded` ignored."""
    if (task := asyncio.current_task()) and task.cancelling():
        raise asyncio.CancelledError


async def _undo_unless_undone(block: SagaBlock, record: Record, call: _Call) -> JsonValue:
    context = block.context
    async with context.undo_lock:
        if record.state is RecordState.APPLIED and not context.closed:
            return await _run_compensation(context, record, call)
    await wait_shielded(lambda: block.has_ended or not context.closed)
    if record.state in CLEARED_STATES or (block.has_ended and not (block.is_incomplete or block.is_sealed)):
        workflow.logger.info(f"{call.name} was not run again: the saga has already undone {record.step}")
        return None
    reason = record.error or f"it is {record.state.value}"
    message = f"{call.name} was not run: the undo of {record.step} needs an operator: {reason}"
    error = make_activity_error(call.name, "Activity task failed", RetryState.NON_RETRYABLE_FAILURE)
    raise error from ApplicationError(message, type="Stuck", non_retryable=True)


async def _run_compensation(context: SagaContext, record: Record, call: _Call) -> JsonValue:
    spec = record.reversal
    assert spec is not None  # noqa: S101  (the step has a declaration)
    params = UndoInput(
        **context.make_step_ref(record).model_dump(), whole=False, arguments=call.encode().arguments
    )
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
        plain = rebuild_activity_error(error, call.activity) if call.activity else error
        raise plain from plain.__cause__
    record.restoration = Restoration(grade=result.grade, detail=result.detail)
    context.set_state(record, RecordState.UNDONE)
    return result.value
