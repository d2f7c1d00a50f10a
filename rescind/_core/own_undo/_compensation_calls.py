"""A workflow's plain call to a compensation: the undo of the one step that it matches, skipped, or recorded first.

The call is compared with the steps of the workflow and its child sagas. It matches a step if it has the step's task
queue and every argument that the step's undo passes. Anything that the undo leaves at its default, including a field of
a dataclass or model, is a further argument. For example, if the undo would call `refund("pay_2")`, then
`refund("pay_2", 500)` matches the step and has one further argument.

- If the call matches exactly one step and has no further argument, it is that step's undo. It keeps its own options.
- If it matches only steps that one rollback or `Saga.undo` has undone, it is skipped and returns None. One call is
  skipped for each of those steps. A call that has further arguments and a value from the step's result is always
  skipped. After a keyed block, calls are skipped only in an `except` or `finally` clause, or in a task created since.
- Any other call runs as written. It is recorded for the outstanding steps that it matches, or else for every step that
  it might undo. The undo of those steps is then escalated, unless the lookup finds nothing or `undoes_remainder` is
  set. Steps that the caller's saga had already undone become `unverified`.

A call leaves a step alone if it names another effect, as `refund("pay_1")` does. If the step declares `effect_id` or
`acts_on`, that option is applied to the call's values, and decides. Otherwise the call must have another ID than the
step. The step's ID is the first of these that exists: the ID fields of its result, all that its undo takes from the
result, or all that its undo takes from the arguments. If the call still has one of the step's values, the step's undo
runs but is `unverified`. A number may be an amount, so a call that changes only numbers must replace every value.

Each call reads all of the workflow's steps of this tool from the ledger.

The main path is `CompensationCalls._run`. It asks a worker for the matching step (`_find_match`), and then either
undoes or skips that step (`_choose_undo`), or records the call (`_admit_and_record`) and makes it (`_send`).

This is workflow code, and the histories of earlier releases must replay. A change to which activities start, or to
their order, needs a new `Patch`. So does a new task or wait, because it can reorder the commands of concurrent calls.
"""

import asyncio
from collections.abc import Awaitable, Iterable, Mapping
from contextlib import suppress
from typing import Any

from pydantic import JsonValue
from temporalio import workflow
from temporalio.exceptions import (
    ActivityError,
    ApplicationError,
    CancelledError,
    RetryState,
)

from rescind._core.adapters._encoding import decode_value, encode_value
from rescind._core.adapters._remote import RemoteDeclaration
from rescind._core.adapters._signature import get_set_fields
from rescind._core.adapters._step_kind import is_remote_tool
from rescind._core.contract._sentences import OTHER_RUN_ORIGIN
from rescind._core.own_undo._call_as_undo import compensate_if_open
from rescind._core.own_undo._matching import (
    CompensationCall,
    Declaration,
    StepUndo,
    find_compensated_tools,
)
from rescind._core.own_undo._outbound_call import OutboundCall
from rescind._core.own_undo._saga_undo import run_before_commit
from rescind._core.protocol import _saga_activities as activities
from rescind._core.protocol._keys import shorten_id
from rescind._core.protocol._payloads import StepRef
from rescind._core.protocol._report import Outcome, Record, sort_newest_first
from rescind._core.protocol._saga_activities import COMPENSATED_STATES, UNDONE_AFTER_COMMIT, MatchedStep
from rescind._core.protocol._states import CLEARED_STATES, RecordState
from rescind._core.saga import _call_scope
from rescind._core.saga._block import SagaBlock, enclosing_blocks
from rescind._core.saga._cancellation import (
    await_shielded,
    raise_if_evicted,
    redeliver_cancellation,
    run_shielded,
    wait_shielded,
)
from rescind._core.saga._patches import MAX_MARKER_NAME_BYTES, Patch
from rescind._core.saga._registry import (
    find_registry,
    has_saga,
    track_unjoined_call,
)
from rescind._core.saga._rollback_state import get_savepoint_scope
from rescind._core.saga._saga import get_current_saga, get_saga_context
from rescind._core.saga._scheduling import (
    make_activity_error,
    start_internal_activity,
)
from rescind._core.saga._state import SagaContext
from rescind._core.saga._unwind import make_record_from_effect, store_report_again

_WAIT = workflow.ActivityCancellationType.WAIT_CANCELLATION_COMPLETED


class CompensationCalls:
    """Handles one run's calls to declared compensations.

    Attributes:
        _claimed: The saga and name of each step that a call has matched, so that a second, equal call does not match
            the same step. A call that fails gives up its claim. `_needs_claim` says which matches are exclusive.
        _untracked: The calls to declared activities or operations that did not run as steps, with their handles.
    """

    def __init__(self) -> None:
        self._claimed: set[tuple[str, str]] = set()
        self._untracked: list[tuple[OutboundCall, object]] = []

    def note_untracked[HandleT](self, call: OutboundCall, handle: HandleT) -> HandleT:
        """Return the handle of a call that is not a step. A later call to its compensation may be meant for it."""
        if call.find_declaration():
            self._untracked.append((call, handle))
        return handle

    def start(self, call: OutboundCall) -> asyncio.Task[Any] | None:
        """Return a task that stands in for the call, or None if the call cannot concern a step.

        `_is_patched` writes a marker to the history, so it must remain the last check on each path.
        """
        tools = find_compensated_tools(call.service, call.name)
        if not (tools and has_saga()):
            return None
        saga = get_current_saga()
        declaration = call.find_declaration()
        if saga and declaration and not get_saga_context(saga).progress.is_closed:
            return self._start_as_step(get_saga_context(saga), call, declaration, tools)
        if not _is_patched(call):
            return None
        return asyncio.create_task(self._stand_in(call, call.encode(), tools))

    def _start_as_step(
        self,
        context: SagaContext,
        call: OutboundCall,
        declaration: Declaration,
        tools: Mapping[str, Declaration],
    ) -> asyncio.Task[Any] | None:
        """Start a call that is a step of its own and also undoes the previous step, such as a credit after a debit.

        Return None, so that the call runs as an ordinary step, if it needs approval or the two do not cancel out.
        """
        if not declaration.tool.is_reversible:
            return None
        if isinstance(declaration, RemoteDeclaration) and declaration.ask:
            return None
        record = _find_reversed_step(context, call.encode(), tools)
        if record is None or not _is_patched(call):
            return None
        context.reject_past_pivot(f"{call.name}, which would undo {record.step},", record.step)
        position = len(context.steps.records)
        return asyncio.create_task(_cancel_out(context, record, position, call, call.send()))

    async def _stand_in(
        self, call: OutboundCall, encoded: CompensationCall, tools: Mapping[str, Declaration]
    ) -> Any:
        """Run the call. If it keeps its options, report a cancellation as Temporal reports that of an activity."""
        try:
            return await self._run(call, encoded, tools)
        except asyncio.CancelledError:
            raise_if_evicted()
            if not call.keeps_options:
                raise
            error = make_activity_error(call.name, "Activity cancelled", RetryState.CANCEL_REQUESTED)
            raise error from CancelledError("Activity cancelled")

    async def _run(
        self, call: OutboundCall, encoded: CompensationCall, tools: Mapping[str, Declaration]
    ) -> Any:
        """Find the call's step, and then undo that step, skip the call, or record the call and make it as written.

        No compensation starts while a saga has `unrecorded_calls` (see `saga/_stack.py`), because this call may overlap
        it. So the `try` block only creates the `undo` coroutine. Awaiting it there could wait for a blocked rollback.
        """
        registry = find_registry()
        blocks = registry.get_unfinished() if registry else []
        for block in blocks:
            block.context.rollbacks.add_unrecorded_call()
        were_undoing = [block for block in blocks if _is_undoing(block)]
        undo: Awaitable[Any] | None = None
        try:
            found, match = await run_shielded(self._find_match(encoded, tools))
            if registry and match and _call_scope.is_undone_by_another_task(match):
                # `Saga.undo` may change the step's state, so match again once it has finished.
                saga = match.saga
                self._claimed.discard((saga, match.step))
                await wait_shielded(lambda: saga not in registry.held)
                found, match = await run_shielded(self._find_match(encoded, tools))
            call.keeps_options = found.is_current and call.activity is not None
            raise_if_task_cancelled()
            awaited_sagas = _list_sagas_to_await(found, match)
            undoing = [
                block
                for block in blocks
                if block.context.saga in awaited_sagas and (block in were_undoing or _is_undoing(block))
            ]
            if undoing:
                undo = self._run_after_undo(undoing, call, tools)
            elif match:
                undo = self._choose_undo(match, call)
            if undo is None:
                await self._admit_and_record(call, tools, match)
        finally:
            for block in blocks:
                block.context.rollbacks.remove_unrecorded_call()
        if undo is None:
            return await self._send(call, match)
        return await undo

    async def _run_after_undo(
        self, blocks: list[SagaBlock], call: OutboundCall, tools: Mapping[str, Declaration]
    ) -> Any:
        """Wait until these sagas have stopped undoing steps, and then match the call again."""
        await workflow.wait_condition(lambda: not any(map(_is_undoing, blocks)))
        return await self._run(call, call.encode(), tools)

    async def _find_match(
        self, call: CompensationCall, tools: Mapping[str, Declaration]
    ) -> tuple[activities.MatchCompensationResult, MatchedStep | None]:
        """Return the steps of this workflow that the call matches, and claim and return the one that it is for.

        The second value is None if the call is for no step, or if it is unclear for which.
        """
        params = activities.MatchCompensationInput(
            root=_call_scope.get_root_saga(),
            tools=sorted(tools),
            call=call,
            key_prefix=_call_scope.get_child_key_prefix(),
            is_current=True,
        )
        summary = f"find the step that {call.name} undoes"
        found = await start_internal_activity(activities.MATCH_COMPENSATION_ACTIVITY, params, None, summary)
        candidates = self._list_candidates(found)
        if not _is_unambiguous(candidates) or found.more:
            return found, None
        match = candidates[0]
        if self._matches_untracked_call(call, tools, match):
            return found, None
        if _needs_claim(match):
            self._claimed.add((match.saga, match.step))
        return found, match

    def _list_candidates(self, found: activities.MatchCompensationResult) -> list[MatchedStep]:
        """Drop the steps that another call has claimed, and the cleared ones that the caller cannot mean."""
        unclaimed = [
            match
            for match in found.matches or found.partial
            if (match.saga, match.step) not in self._claimed or not _needs_claim(match)
        ]

        def may_be_meant(match: MatchedStep) -> bool:
            if match.state not in CLEARED_STATES or _call_scope.is_callers_step(match):
                return True
            return len(unclaimed) == 1 and _call_scope.is_undone_in_this_run(match)

        candidates = [match for match in unclaimed if may_be_meant(match)]
        # A step that never took effect counts only if no other step matches.
        return [match for match in candidates if match.state is not RecordState.ABSENT] or candidates

    def _matches_untracked_call(
        self, call: CompensationCall, tools: Mapping[str, Declaration], match: MatchedStep
    ) -> bool:
        """Return whether the call may instead compensate an earlier call that did not run as a step."""
        converter = workflow.payload_converter()
        for earlier, handle in self._untracked:
            declared = earlier.find_declaration()
            if declared is None or declared.tool.name not in tools:
                continue
            with suppress(ApplicationError):  # the arguments do not fit the declaration
                request = (
                    declared.build_request(earlier.args, earlier.target, None, converter)
                    if isinstance(declared, RemoteDeclaration)
                    else declared.build_request(earlier.args, converter)
                )
                result: JsonValue = {"value": encode_value(_get_result(handle), converter)}
                undo = StepUndo(declared, get_set_fields(request) if request else None, result)
                if undo.needs_worker:  # workflow code cannot build this undo, so it cannot rule it out
                    return True
                if undo.matches(call, earlier.target, allow_further=match.has_further_arguments):
                    return True
        return False

    def _choose_undo(self, match: MatchedStep, call: OutboundCall) -> Awaitable[Any] | None:
        """Return a coroutine that undoes the step or skips the call, or None if the call must run as written."""
        if match.has_further_arguments and match.state is RecordState.APPLIED:
            return None  # the call may undo only a part of the step
        if match.state not in (*COMPENSATED_STATES, RecordState.RESOLVED):
            return None  # the step is not known to have taken effect
        is_undone = _call_scope.is_undone_in_this_run(match)
        if not (is_undone or _call_scope.is_callers_step(match)):
            return None
        if not _call_scope.is_in_scope(match, is_cleanup=call.is_cleanup):
            return None

        block = _call_scope.find_block(match.saga)
        record = make_record_from_effect(match, OTHER_RUN_ORIGIN)
        if block is None or is_undone:
            return _skip_or_fail(record, call, match)
        context = block.context
        if block.progress.is_sealed and context.progress.is_closed:
            return None
        if match.has_further_arguments:
            # If an undo has failed and the saga goes on, that undo was the workflow's own call, and not a rollback.
            has_saga_stopped = context.progress.is_closed or context.progress.stop_reason
            if record.state not in CLEARED_STATES and not has_saga_stopped:
                return None
            return _skip_or_fail(record, call, match)

        for known in context.steps.records:
            if known.step == match.step:
                return None if known.running else self._undo(block, known, call)
        # The step has no record here, because an earlier run or a child saga made it.
        if record.state is RecordState.APPLIED and not context.progress.is_closed:
            context.steps.move_from_checkpoint(record)
        return self._undo(block, record, call)

    async def _undo(self, block: SagaBlock, record: Record, call: OutboundCall) -> Any:
        """Run the call as the step's undo, and return the compensation's result, or None if the call was skipped."""
        context = block.context

        def note_cancellation() -> None:
            call.is_cancelled = True

        try:
            if record.state not in CLEARED_STATES:
                context.reject_past_pivot(f"{call.name}, which would undo {record.step},", record.step)
            undo = run_before_commit(context, compensate_if_open(context, record, call))
            result = await await_shielded(asyncio.ensure_future(undo), note_cancellation)
            if result is None:
                # The call has not undone the step. If the saga is ending, its outcome decides about the call.
                progress = block.progress
                await wait_shielded(lambda: progress.has_ended or not progress.is_closed)
                if progress.is_sealed and progress.is_closed and record.state is RecordState.APPLIED:
                    return await self._send_after_seal(context, record, call)
                is_rolled_back = progress.has_ended and not (block.is_incomplete or progress.is_sealed)
                if not is_rolled_back:
                    await _skip_or_fail(record, call)
        except ActivityError, ApplicationError, asyncio.CancelledError:
            # The workflow's next call must match the step again.
            self._claimed.discard((context.saga, record.step))
            raise
        # As in plain Temporal, a call that waits for its cancellation returns the result of an attempt that succeeded.
        if not (call.keeps_options and call.activity and call.activity.cancellation_type is _WAIT):
            raise_if_task_cancelled()
        return decode_value(result.value if result else None, call.result_type, workflow.payload_converter())

    async def _send_after_seal(self, context: SagaContext, record: Record, call: OutboundCall) -> Any:
        """Make the call as written, because the saga was sealed before the call could become the step's undo."""
        match = MatchedStep(saga=context.saga, **dict(record))
        await self._admit_and_record(call, [record.tool], match)
        return await self._send(call, match)

    async def _admit_and_record(
        self, call: OutboundCall, tools: Iterable[str], match: MatchedStep | None
    ) -> None:
        """Record the call for the steps that it may undo in whole or in part, unless a saga rejects it."""
        if saga := get_current_saga():
            if call.find_declaration():
                return  # as a step, it is rejected by the saga, which is ending
            call.is_partial_undo = _is_exempt_from_undoable_only(call, match)
            if call.is_partial_undo:
                get_saga_context(saga).add_untracked_calls([call.listed_name])
            else:
                get_saga_context(saga).track_call(call.listed_name)
        elif call.find_declaration():
            track_unjoined_call(call.listed_name)
        if match and match.state in (RecordState.ABSENT, RecordState.RESOLVED):
            return
        params = activities.RecordOverlappingCallInput(
            root=_call_scope.get_root_saga(),
            tools=sorted(tools),
            call=call.encode(),
            only_key=match.key if match else None,
            undone_prefixes=tuple(_call_scope.list_callers_sagas().values()),
        )
        await run_shielded(_record_overlap(params, match))
        raise_if_task_cancelled()

    async def _send(self, call: OutboundCall, match: MatchedStep | None) -> Any:
        """Make the call as written. If it was a committed step's compensation, a later undo skips that step."""
        # This call does not use up the one skip that an undone step allows. An `except` clause may still need it.
        if match and match.state is RecordState.UNDONE:
            self._claimed.discard((match.saga, match.step))
        if match is None or match.has_further_arguments:
            return await call.send()
        try:
            result = await call.send()
        except BaseException:
            self._claimed.discard((match.saga, match.step))
            raise
        # A remote call lacks the step's key, and so may have done nothing.
        if match.state is RecordState.APPLIED and not is_remote_tool(match.tool):
            await run_shielded(_record_undone(match))
            raise_if_task_cancelled()
        return result


def _is_unambiguous(candidates: list[MatchedStep]) -> bool:
    """Return whether the call can be taken to be for the first of these steps."""
    if len(candidates) == 1:
        return True
    # If one rollback has undone all of them, it does not matter which of several equal steps the call is for.
    is_one_saga = len({match.saga for match in candidates}) == 1
    return is_one_saga and all(match.state is RecordState.UNDONE for match in candidates)


def _needs_claim(match: MatchedStep) -> bool:
    """Return whether only one call can be for the step.

    Calls with further arguments are the exception: many can undo parts of a step, and all that name the effect of an
    undone step by its ID are skipped.
    """
    if not match.has_further_arguments:
        return True
    return match.state is RecordState.UNDONE and not match.has_effect_id


def _list_sagas_to_await(found: activities.MatchCompensationResult, match: MatchedStep | None) -> set[str]:
    """Return the sagas whose running rollback must end before the call is decided.

    This concerns a call that adds arguments, or whose step is unclear. It is skipped if its steps turn out to be
    undone, and recording it now would stop an undo that has already begun.
    """
    if found.partial:
        return {step.saga for step in found.partial}
    if found.is_current and not match:
        return {step.saga for step in found.matches}
    return set()


def _is_undoing(block: SagaBlock) -> bool:
    """Return whether a rollback of the saga or of some steps, or the seal, has begun and not ended."""
    if block.progress.has_ended:
        return False
    context = block.context
    return context.progress.is_closed or context.undo_lock.locked() or context.rollbacks.is_any_running


def _is_exempt_from_undoable_only(call: OutboundCall, match: MatchedStep | None) -> bool:
    """Return whether an activity call compensates a part of a step, or a step after its saga's final commit."""
    if not (match and call.activity):
        return False
    if match.has_further_arguments:
        return True
    blocks = enclosing_blocks.get()
    return bool(blocks) and blocks[-1].progress.is_commit_held


def _is_patched(call: OutboundCall) -> bool:
    """Return False in a run that follows `compat/_legacy_compensation.py`. The check can write a marker."""
    return Patch.EXACT_COMPENSATION.is_active(shorten_id(call.name, MAX_MARKER_NAME_BYTES))


async def _record_overlap(params: activities.RecordOverlappingCallInput, match: MatchedStep | None) -> None:
    """Record the call in the ledger. If it repeats an undo, also mark those steps `unverified` in this run."""
    name = params.call.name
    registry = find_registry()
    sagas = [match.saga] if match else list(_call_scope.list_callers_sagas())
    recorded = await start_internal_activity(
        activities.RECORD_OVERLAPPING_CALL_ACTIVITY, params, None, f"record the call to {name}"
    )
    if not (registry and recorded.repeated):
        return
    workflow.logger.warning(
        f"{name} runs as written after an undo, so {len(recorded.repeated)} undone steps are now unverified. If it "
        "compensates one of them, it is a second undo: remove the call"
    )
    for saga in sagas:
        steps = [step for step in registry.list_steps(saga) if f"{saga}/{step.step}" in recorded.repeated]
        for step in steps:
            step.restoration = recorded.restoration
            registry.add_grades(saga, [recorded.restoration.grade])
        if not steps or _call_scope.get_child_key_prefix():  # only a root workflow stores a report again
            continue
        report = registry.find_report(saga)
        if report and report.outcome not in (Outcome.RUNNING, Outcome.COMPLETED):
            await store_report_again(report)


def _find_reversed_step(
    context: SagaContext, call: CompensationCall, tools: Mapping[str, Declaration]
) -> Record | None:
    """Return the step that a call cancels out, if the call is also a step of its own, such as a credit after a debit.

    The two cancel out only if no step lies between them, and no rollback can cover one without the other.
    """
    outstanding = [
        record for record in sort_newest_first(context.steps.records) if record.state not in CLEARED_STATES
    ]
    matches = [record for record in outstanding if _matches_record(call, tools, record)]
    if len(matches) != 1 or matches[0] is not outstanding[0]:
        return None
    if context.progress.is_committed or context.progress.stop_reason:
        return None
    record = matches[0]
    if record not in context.steps.records[context.steps.last_mark :]:
        return None  # `undo_to` could undo the call alone
    savepoint = get_savepoint_scope(context.saga)
    if savepoint is not None and record not in savepoint.records:
        return None  # so could the savepoint's rollback
    if record.stands and record.changed and not record.running:
        return record
    return None


async def _cancel_out(
    context: SagaContext, record: Record, position: int, call: OutboundCall, step: Awaitable[Any]
) -> Any:
    """Run a call as the step at `position`, so that it can fail like one. If it succeeds, it has undone `record`."""
    result = await step
    with redeliver_cancellation():
        await run_shielded(run_before_commit(context, _record_cancelled_out(context, record, position, call)))
    return result


async def _record_cancelled_out(
    context: SagaContext, record: Record, position: int, call: OutboundCall
) -> None:
    """Record that the call's step at `position` and `record` have undone each other, or else leave both applied."""
    async with context.undo_lock:
        new_records = context.steps.records[position:]
        declaration = call.find_declaration()
        ran_as_step = declaration and any(item.tool == declaration.tool.name for item in new_records)
        if not ran_as_step:
            await _record_retired_call(context, record, call)
            return
        # While the call ran, another task may have started a step, set a mark or ended the saga.
        if len(new_records) != 1 or context.steps.last_mark >= position:
            return
        if context.progress.is_closed or context.progress.is_committed:
            return
        opposite = new_records[0]
        pair = (record, opposite)
        if not all(item.stands and item.changed for item in pair):
            return
        params = activities.RecordExplicitUndoInput(
            saga=context.saga,
            epoch=context.epoch,
            step=context.make_step_ref(record),
            reversed_by=opposite.step,
        )
        summary = f"record the undo of {record.step}"
        recorded = await start_internal_activity(
            activities.RECORD_EXPLICIT_UNDO_ACTIVITY, params, None, summary
        )
        if recorded.state is RecordState.UNDONE:
            for item in pair:
                item.restoration = activities.CANCELLED_OUT
                context.set_state(item, RecordState.UNDONE)


async def _record_retired_call(context: SagaContext, record: Record, call: OutboundCall) -> None:
    """Record a call that turned out not to be a step, because its declaration is retired."""
    key = context.make_step_ref(record).key
    params = activities.RecordOverlappingCallInput(
        root=_call_scope.get_root_saga(), tools=[record.tool], call=call.encode(), only_key=key
    )
    await _record_overlap(params, None)


def _matches_record(call: CompensationCall, tools: Mapping[str, Declaration], record: Record) -> bool:
    """Return whether the call is exactly the one that this step's undo would make."""
    if record.tool not in tools:
        return False
    undo_queue = record.reversal.queue if record.reversal else None
    undo = StepUndo(tools[record.tool], record.request, record.result)
    return undo.matches(call, undo_queue or workflow.info().task_queue)


def _get_result(handle: Any) -> object:
    """Return the result of a call that has succeeded, and otherwise None."""
    if not (asyncio.isfuture(handle) and handle.done()):
        return None
    if handle.cancelled() or handle.exception():
        return None
    return handle.result()


async def _record_undone(match: MatchedStep) -> None:
    """Record that a call which ran as written has compensated a committed step, in the ledger and in this run."""
    step = StepRef(saga=match.saga, epoch=0, step=match.step, seq=match.seq, tool=match.tool)
    params = activities.RecordExplicitUndoInput(saga=match.saga, epoch=0, step=step)
    summary = f"record the undo of {match.step}"
    recorded = await start_internal_activity(activities.RECORD_EXPLICIT_UNDO_ACTIVITY, params, None, summary)
    registry = find_registry()
    if registry and recorded.state is RecordState.UNDONE:
        for kept in registry.list_steps(match.saga):
            if kept.step == match.step:
                kept.state = recorded.state
                kept.restoration = UNDONE_AFTER_COMMIT
        registry.add_grades(match.saga, [UNDONE_AFTER_COMMIT.grade])


async def _skip_or_fail(record: Record, call: OutboundCall, match: MatchedStep | None = None) -> None:
    """Log that the call is skipped because its step is cleared, or raise because the step needs an operator."""
    if record.state not in CLEARED_STATES:
        raise make_stuck_error(record, call)
    message = f"{call.name} was not run again: the saga has already undone {record.step}"
    if match and match.has_further_arguments and not match.has_effect_id:
        workflow.logger.warning(
            f"{message}. If the call's further arguments name another effect, that effect remains. To tell such "
            "calls apart, pass the effect's ID in undo_args"
        )
    else:
        workflow.logger.info(message)


def make_stuck_error(record: Record, call: OutboundCall) -> ActivityError:
    """Build the error of a call whose step the saga has tried to undo."""
    reason = record.error or f"it is {record.state.value}"
    message = f"{call.name} was not run: the undo of {record.step} needs an operator: {reason}"
    error = make_activity_error(call.name, "Activity task failed", RetryState.NON_RETRYABLE_FAILURE)
    error.__cause__ = ApplicationError(message, type="Stuck", non_retryable=True)
    return error


def raise_if_task_cancelled() -> None:
    """Raise a cancellation that `run_shielded` ignored."""
    if (task := asyncio.current_task()) and task.cancelling():
        raise asyncio.CancelledError
