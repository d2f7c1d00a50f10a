"""How a run without `Patch.EXACT_COMPENSATION` recognizes a workflow's own call to a compensation.

`saga/_outbound.py` offers a call to `LegacyCompensationCalls.start` if `own_undo/_compensation_calls.py` has not taken
it. If the call has the arguments of a step's undo, it claims that step and becomes its undo, or is skipped if the saga
has already undone the step. The steps of earlier runs and of child sagas are searched in the ledger.

Do not improve these rules. A recorded run must match the same step, and reach the same patch checks, as it did then.

Delete this module together with `Patch.EXACT_COMPENSATION`.
"""

import asyncio
import re
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from pydantic import JsonValue
from temporalio import workflow
from temporalio.exceptions import ActivityError

from rescind._core.adapters._activity_adapter import get_adapter
from rescind._core.adapters._encoding import decode_value, encode_value, get_payload_converter
from rescind._core.adapters._remote import RemoteDeclaration
from rescind._core.adapters._signature import AdaptedSignature
from rescind._core.adapters._step_kind import is_remote_tool
from rescind._core.adapters._undoable import UndoableActivity
from rescind._core.compat._find_step_payloads import FIND_COMPENSATED_STEP_ACTIVITY, FindCompensatedStepInput
from rescind._core.contract._sentences import OTHER_RUN_ORIGIN
from rescind._core.own_undo._call_as_undo import run_as_compensation
from rescind._core.own_undo._compensation_calls import make_stuck_error, raise_if_task_cancelled
from rescind._core.own_undo._matching import CompensationCall, Declaration, find_compensated_tools
from rescind._core.own_undo._outbound_call import OutboundCall
from rescind._core.protocol._keys import shorten_id
from rescind._core.protocol._report import Record
from rescind._core.protocol._saga_activities import (
    COMPENSATED_STATES,
    RECORD_EXPLICIT_UNDO_ACTIVITY,
    RecordExplicitUndoInput,
)
from rescind._core.protocol._states import CLEARED_STATES, RecordState
from rescind._core.saga._block import SagaBlock
from rescind._core.saga._cancellation import run_shielded, wait_shielded
from rescind._core.saga._patches import MAX_MARKER_NAME_BYTES, Marker, Patch
from rescind._core.saga._registry import current_handler, find_unkeyed_block
from rescind._core.saga._saga import get_current_saga
from rescind._core.saga._scheduling import start_internal_activity
from rescind._core.saga._state import SagaContext
from rescind._core.saga._unwind import make_record_from_effect

_MAX_ENDED_SAGAS = 20
"""How many undone sagas are remembered for an `except` clause around their block."""


_NUMERIC_TEXT = re.compile(r"[-+]?[\d.,]+")


@dataclass(slots=True)
class _Claims:
    """The `steps` of one saga that a call has matched, and the `tools` whose steps no call may match any more."""

    steps: set[str] = field(default_factory=set[str])
    tools: set[str] = field(default_factory=set[str])


class LegacyCompensationCalls:
    """Makes a run's calls to compensations the undos of their steps."""

    def __init__(self) -> None:
        self._claims: dict[SagaBlock, _Claims] = {}

    def track(self, *blocks: SagaBlock | None) -> None:
        """Remember the sagas whose steps a later call may compensate."""
        for block in blocks:
            if block and block not in self._claims:
                self._forget_ended_sagas()
                self._claims[block] = _Claims()

    def _forget_ended_sagas(self) -> None:
        """Forget the keyed sagas that have ended, except for the last ones that were undone."""
        ended = [block for block in self._claims if block.progress.has_ended and block.context.key]
        kept = [block for block in ended if not block.progress.is_sealed][-_MAX_ENDED_SAGAS:]
        self._claims = {
            block: claims for block, claims in self._claims.items() if block in kept or block not in ended
        }

    def start(self, call: OutboundCall) -> asyncio.Task[Any] | None:
        """Return a task that stands in for the call if it may compensate a step, or None."""
        declaration = call.find_declaration()
        tools = find_compensated_tools(call.service, call.name)
        if not (declaration or tools):
            return None
        saga = get_current_saga()
        current = saga._block if saga else None  # pyright: ignore[reportPrivateUsage]  # noqa: SLF001  (not part of the public class)
        self.track(find_unkeyed_block(), current)
        if declaration and current and not current.progress.is_ending:
            # It is a step of its own even if it is also a compensation, such as a credit after a debit.
            return None
        if tools and (task := self._match(call, tools, current)):
            return task
        for block, claims in self._claims.items():
            if declaration and block.progress.is_ending:  # a later compensation is meant for this call
                claims.tools.add(declaration.tool.name)
        return None

    def _match(
        self, call: OutboundCall, tools: Mapping[str, Declaration], current: SagaBlock | None
    ) -> asyncio.Task[Any] | None:
        """Search this run's records for the call's step, and then the ledger. Return None if neither can have it."""
        candidates = self._list_candidates(tools, current)
        for block, claims in candidates:
            if record := _find_record(block, claims, call.encode(), tools):
                if not Patch.EXPLICIT_UNDO.is_active():
                    return None
                claims.steps.add(record.step)
                return asyncio.create_task(_undo_once(block, claims, record, call))
        for block, claims in candidates:
            context = block.context
            has_others = context.steps.inherited.numbers or any(
                record.is_saga for record in context.steps.records
            )
            if has_others and Marker.COMPENSATION.is_active(shorten_id(call.name, MAX_MARKER_NAME_BYTES)):
                return asyncio.create_task(_undo_step_in_ledger(block, claims, call))
        return None

    def _list_candidates(
        self, tools: Mapping[str, Declaration], current: SagaBlock | None
    ) -> list[tuple[SagaBlock, _Claims]]:
        """Return the sagas whose steps the call may undo: the current one, and then the others, newest first."""
        untracked = {name for block in self._claims for name in block.context.untracked_calls}
        # The call may be meant to undo an untracked one.
        is_ambiguous = any(item.name in untracked for item in tools.values())
        current_last = sorted(self._claims, key=lambda block: block is current)
        candidates: list[tuple[SagaBlock, _Claims]] = []
        for block in reversed(current_last):
            claims = self._claims[block]
            is_in_scope = block is current or (_is_cleaning_up_after(block) and not is_ambiguous)
            if is_in_scope and claims.tools.isdisjoint(tools):
                candidates.append((block, claims))
        return candidates


def _is_cleaning_up_after(block: SagaBlock) -> bool:
    """Return whether the caller has left the block. After a keyed saga, only `except` and `finally` count."""
    if block.progress.is_sealed:
        return not block.context.key
    is_in_scope = not block.context.key or sys.exception() is not None
    return block.progress.is_closed and block.handler is current_handler.get() and is_in_scope


def _find_record(
    block: SagaBlock, claims: _Claims, call: CompensationCall, tools: Mapping[str, Declaration]
) -> Record | None:
    """Return the saga's newest unclaimed step in this run whose undo the call matches, or None."""
    states = (RecordState.APPLIED,) if block.progress.is_sealed else COMPENSATED_STATES
    is_unwinding = block.progress.is_closed and not block.progress.is_sealed
    for record in reversed(block.context.steps.records):
        if record.tool in tools and record.state in states and record.step not in claims.steps:
            queue = (record.reversal.queue if record.reversal else None) or workflow.info().task_queue
            must_be_whole = record.state is RecordState.APPLIED and not is_unwinding
            if _is_compensation_of(
                call, tools[record.tool], record.request, record.result, queue, must_be_whole=must_be_whole
            ):
                return record
    return None


async def _undo_step_in_ledger(block: SagaBlock, claims: _Claims, call: OutboundCall) -> Any:
    """Undo the step that the ledger finds for the call, or make the call as written if it finds none."""
    record = await run_shielded(_claim_step_in_ledger(block, claims, call))
    if record is None:
        raise_if_task_cancelled()
        return await call.send()
    return await _undo_once(block, claims, record, call)


async def _claim_step_in_ledger(block: SagaBlock, claims: _Claims, call: OutboundCall) -> Record | None:
    """Find the call's step among those of earlier runs and child sagas, whose arguments only the ledger has."""
    context = block.context
    await wait_shielded(lambda: block.progress.has_ended or not context.progress.is_closed)
    async with context.undo_lock:
        params = FindCompensatedStepInput(
            saga=context.saga,
            epoch=context.epoch,
            call=call.encode(),
            inherited=context.steps.inherited,
            children=[
                record.step for record in context.steps.records if record.is_saga and not record.running
            ],
            claimed=sorted(claims.steps),
        )
        summary = f"find the step that {call.name} undoes"
        found = await start_internal_activity(FIND_COMPENSATED_STEP_ACTIVITY, params, None, summary)
        if not found.standing:
            return None
        record = make_record_from_effect(found.standing[0], OTHER_RUN_ORIGIN)
        claims.steps.add(record.step)
        if record.state is RecordState.APPLIED and not context.progress.is_closed:
            context.steps.move_from_checkpoint(record)
        return record


async def _undo_once(block: SagaBlock, claims: _Claims, record: Record, call: OutboundCall) -> Any:
    """Run the call as the undo of a step that it has claimed, and return the result that its caller expects."""
    try:
        if block.progress.is_sealed and block.progress.is_closed:
            return await _send_and_record(block.context, record, call)
        value = await run_shielded(_undo_unless_undone(block, record, call))
    except ActivityError:
        claims.steps.discard(record.step)  # the workflow's next attempt must match it again
        raise
    raise_if_task_cancelled()
    return decode_value(value, call.result_type, workflow.payload_converter())


async def _send_and_record(context: SagaContext, record: Record, call: OutboundCall) -> Any:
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
        raise_if_task_cancelled()
    return result


async def _undo_unless_undone(block: SagaBlock, record: Record, call: OutboundCall) -> JsonValue:
    """Undo an applied step of an open saga. Otherwise wait for any rollback, and raise unless the step is undone."""
    context = block.context
    async with context.undo_lock:
        if record.state is RecordState.APPLIED and not context.progress.is_closed:
            return (await run_as_compensation(context, record, call)).value
    await wait_shielded(lambda: block.progress.has_ended or not context.progress.is_closed)
    is_saga_undone = block.progress.has_ended and not (block.is_incomplete or block.progress.is_sealed)
    if record.state in CLEARED_STATES or is_saga_undone:
        workflow.logger.info(f"{call.name} was not run again: the saga has already undone {record.step}")
        return None
    raise make_stuck_error(record, call)


def _is_compensation_of(
    call: CompensationCall,
    declaration: Declaration,
    request: JsonValue,
    result: JsonValue,
    queue: str | None,
    *,
    must_be_whole: bool,
) -> bool:
    """Return whether the call has the target and arguments of a step's undo. A `queue` of None is unknown.

    With `must_be_whole`, a call that may undo only a part of the step, such as a partial refund, does not match.
    """
    if not isinstance(request, dict):
        return False
    value = result.get("value") if isinstance(result, dict) else None
    try:
        if isinstance(declaration, RemoteDeclaration):
            expected = declaration.derive_undo_arguments(request, value)
            if must_be_whole and any(map(_may_limit_undo, call.arguments[len(expected) :])):
                return False
            return call.target == request["remote_target"] and call.arguments[: len(expected)] == expected
        return queue in (None, call.target) and _has_arguments(
            call.arguments, declaration, request, value, must_be_whole=must_be_whole
        )
    except Exception:  # noqa: BLE001  (an argument is missing, or `undo_args` cannot run here)
        return False


def _has_arguments(
    given: Sequence[JsonValue],
    activity: UndoableActivity,
    fields: Mapping[str, JsonValue],
    result: JsonValue,
    *,
    must_be_whole: bool,
) -> bool:
    """Compare the arguments that identify the step. Others, such as a reason, may differ."""
    declared = activity.declared
    adapter = get_adapter(activity.tool)
    converter = get_payload_converter()
    assert adapter is not None  # noqa: S101  (`undoable` built the tool)
    expected = adapter.derive_undo_arguments(fields, result)
    if not callable(declared.undo):  # its parameters are known only to its worker
        expected = expected if declared.undo_args else declared.signature.to_positional(fields)
        if must_be_whole and any(map(_may_limit_undo, given[len(expected) :])):
            return False
        return all(encode_value(value, converter) == arg for value, arg in zip(expected, given, strict=False))
    parameters = list(AdaptedSignature(declared.undo, declared.name).parameters.values())
    optional = adapter.defaulted_positions
    if must_be_whole:
        for position, (parameter, arg) in enumerate(zip(parameters, given, strict=False)):
            is_additional = position >= len(expected) or position in optional
            if not (is_additional and _may_limit_undo(arg)):
                continue
            # An amount limits nothing if it is the step's own, or the parameter's default.
            if arg != fields.get(parameter.name) and arg != encode_value(parameter.default, converter):
                return False
    for position, value in enumerate(expected):
        if position in optional:
            continue
        if position < len(given):
            is_equal = encode_value(value, converter) == given[position]
        else:
            is_equal = value == parameters[position].default
        if not is_equal:
            return False
    return True


def _may_limit_undo(argument: JsonValue) -> bool:
    """Return whether an additional argument could be an amount or a selection, unlike a reason or a flag."""
    if isinstance(argument, str):
        return _NUMERIC_TEXT.fullmatch(argument) is not None
    return argument is not None and not isinstance(argument, bool)
