"""The activities that act on a saga rather than call a tool, and the search attributes that they report."""

import asyncio
import math
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC
from typing import Any
from weakref import WeakKeyDictionary

from pydantic import JsonValue
from pydantic_core import to_json
from temporalio import activity
from temporalio.client import Client
from temporalio.common import SearchAttributeKey
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.compat._find_step_activity import create_find_step_activity
from rescind._core.contract._catalogue import Catalogue
from rescind._core.contract._models import Grade, Restoration
from rescind._core.contract._redaction import redact_message
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._errors import IllegalTransition, LedgerUnavailable
from rescind._core.ledger._results import EffectAddress, LedgerRefusal, OutstandingEffectRow
from rescind._core.ledger._views import EffectView
from rescind._core.own_undo._activities import create_own_undo_activities, prepare_undo
from rescind._core.protocol._checkpoint import BeginUnwindInput
from rescind._core.protocol._keys import make_effect_key, parse_saga_id, split_saga_id
from rescind._core.protocol._payloads import (
    MAX_PAYLOAD_BYTES,
    BeginChildUnwindInput,
    BeginUnwindResult,
    ChildWorkflowRef,
    Notice,
    OutstandingEffect,
    ReadUndoOrderInput,
    ReadUndoOrderResult,
    SagaRef,
    SealInput,
    StepRef,
    StoreReportInput,
    UndoSpec,
    build_undo_spec,
)
from rescind._core.protocol._report import MAX_REPORT_STEPS, Outcome, SagaReport
from rescind._core.protocol._saga_activities import (
    BEGIN_CHILD_UNWIND_ACTIVITY,
    BEGIN_UNWIND_ACTIVITY,
    CHECK_CHILD_ACTIVITY,
    FIND_UNCLAIMED_STEPS_ACTIVITY,
    HAS_CHILD_CLOSED_ACTIVITY,
    HAS_COMMITTED_ACTIVITY,
    IS_KEY_USED_ACTIVITY,
    MARK_STUCK_ACTIVITY,
    READ_UNDO_ORDER_ACTIVITY,
    SEAL_ACTIVITY_NAME,
    SEND_NOTICE_ACTIVITY,
    STATE_ATTRIBUTE,
    STORE_REPORT_ACTIVITY,
    STORE_REPORT_LOCALLY_ACTIVITY,
    CheckChildInput,
    CheckChildResult,
    MarkStuckInput,
    RequestUndoInput,
)
from rescind._core.protocol._states import CLEARED_STATES, OUTSTANDING_STATES, RecordState, SagaState
from rescind._core.protocol._step_facts import parse_origin
from rescind._core.temporal_reads._completed_steps import fetch_completions, fetch_discarded_completions
from rescind._core.temporal_reads._saga_history import read_saga_history
from rescind._core.temporal_reads._workflow_status import (
    SagaWorkflowState,
    describe_owner_workflow,
    may_have_run_without_plugin,
    query_untracked_calls,
)
from rescind._core.worker.coordination._lock_activities import create_lock_activities
from rescind._core.worker.coordination._shared_notices import send_shared_notice
from rescind._core.worker.coordination._start_recovery import retry_cleared_conflicts, send_notice
from rescind._core.worker.internal._pivot_activities import create_pivot_activities
from rescind._core.worker.internal._queue_checks import create_queue_checks
from rescind._core.worker.lookup._completions import report_unsettled_completions
from rescind._core.worker.runtime._attempt import get_client
from rescind._core.worker.runtime._failures import fail_on_takeover, seal_rejected_error, taken_over_error
from rescind._core.worker.runtime._origin import format_missing_tool
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind._core.worker.undo._undo_specs import choose_undo_specs

_MAX_CHILD_PAGE = 5_000
"""The most steps in one page of a child saga. An input that was scheduled without `below` gets all steps at once."""

_TRANSIENT_STATUSES = (
    RPCStatusCode.UNAVAILABLE,
    RPCStatusCode.DEADLINE_EXCEEDED,
    RPCStatusCode.RESOURCE_EXHAUSTED,
)
"""An outage or a rate limit says nothing about a search attribute, so the last result stays valid."""


@dataclass
class _AttributeProbe:
    is_registered: bool = False
    checked_at: float = -math.inf
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


_attribute_probes: WeakKeyDictionary[Client, dict[str, _AttributeProbe]] = WeakKeyDictionary()


def create_saga_activities(runtime: WorkerRuntime) -> Sequence[Any]:
    """Return the saga-level activities for a worker to register."""

    @activity.defn(name=MARK_STUCK_ACTIVITY.name)
    async def mark_stuck(params: MarkStuckInput) -> None:
        with fail_on_takeover(IllegalTransition):
            address = runtime.effect_address(params)
            await runtime.ledger.give_up(address, params.reason or await _explain_stuck_step(runtime, params))

    @activity.defn(name=SEAL_ACTIVITY_NAME)
    async def seal(params: SealInput) -> list[str]:
        await seal_saga(runtime, params)
        await _send_notices(runtime, *params.shared_notices)
        if params.original_run_id:
            await _report_discarded_completions(runtime, params.saga, params.original_run_id)
        return params.table

    @activity.defn(name=STORE_REPORT_ACTIVITY.name)
    async def report(params: StoreReportInput) -> list[str]:
        with fail_on_takeover(IllegalTransition):
            redacted = _redact_errors(params.report)
            await runtime.ledger.report(runtime.ledger_saga_id(params.saga), params.epoch, redacted)
        await _send_notices(runtime, params.notice, *params.shared_notices)
        await retry_cleared_conflicts(get_client(), runtime, params.saga)
        return params.table

    @activity.defn(name=STORE_REPORT_LOCALLY_ACTIVITY.name)
    async def report_locally(params: StoreReportInput) -> StoreReportInput:
        await report(params)
        return params

    @activity.defn(name=SEND_NOTICE_ACTIVITY.name)
    async def notify(notice: Notice) -> None:
        await send_notice(get_client(), notice)

    return (
        *_create_unwind_activities(runtime),
        mark_stuck,
        seal,
        report,
        report_locally,
        notify,
        *create_pivot_activities(runtime),
        *_create_child_checks(runtime),
        *create_queue_checks(runtime),
        *create_lock_activities(runtime),
        *_create_earlier_effect_activities(runtime),
        *create_own_undo_activities(runtime),
        create_find_step_activity(runtime),
    )


async def _send_notices(runtime: WorkerRuntime, *notices: Notice | None) -> None:
    for notice in notices:
        if notice and notice.is_shared:
            await send_shared_notice(get_client(), runtime, notice)
        else:
            await send_notice(get_client(), notice)


async def seal_saga(runtime: WorkerRuntime, params: SealInput) -> None:
    """Seal a saga, and commit it if that is final. Raise a non-retryable `ApplicationError` if the ledger refuses."""
    ledger = runtime.ledger
    saga_id = runtime.ledger_saga_id(params.saga)
    with fail_on_takeover(IllegalTransition):
        if params.undo_within is not None:  # first, so that no commit lacks it
            await ledger.limit_undo(saga_id, params.epoch, params.undo_within)
        # There is no digest if an earlier activity has sealed the saga.
        sealed = await ledger.seal(saga_id, params.epoch, params.digest) if params.digest else None
        if isinstance(sealed, LedgerRefusal):
            raise seal_rejected_error(sealed)
        await _store_untracked_calls(runtime, params, params.untracked_calls)
    if sealed and sealed.undone_results:
        results = tuple((_step_id_from_key(params, key), saga) for key, saga in sealed.undone_results)
        queue = activity.info().task_queue
        notice = Notice(
            saga=params.saga,
            task_queue=queue,
            reference=params.reference,
            undone_results=results[:MAX_REPORT_STEPS],
        )
        await send_notice(get_client(), notice)
    if not params.final:
        return
    for step in params.undos:  # the workflow repeats each request, and then learns of any refusal
        await prepare_undo(runtime, RequestUndoInput(saga=params.saga, step=step))
    state = await ledger.promote(saga_id, keeps_locks=params.keeps_locks)
    if sealed and state in (SagaState.OPEN, None):  # only a lost write reopens a saga
        raise LedgerUnavailable(
            f"The ledger has lost the seal of {params.saga}, as a failover can. The next attempt seals it again."
        )
    if state is not SagaState.COMMITTED:
        raise taken_over_error(IllegalTransition(f"Saga {params.saga} began to be undone before its commit."))


async def _report_discarded_completions(runtime: WorkerRuntime, saga: str, original_run_id: str) -> None:
    """Alert to the completions that only a run before a reset has, although the calling run keeps the saga."""
    completions = await fetch_discarded_completions(
        get_client(),
        split_saga_id(saga)[0],
        original_run_id=original_run_id,
        run_id=activity.info().workflow_run_id or "",
    )
    await report_unsettled_completions(runtime, saga, completions)


async def _store_untracked_calls(runtime: WorkerRuntime, params: SagaRef, calls: Sequence[str]) -> None:
    """Store calls without an undo. The outcome of this report means only that no rollback has ended."""
    if calls:
        stored = SagaReport(saga=params.saga, outcome=Outcome.COMPLETED, beside=list(calls))
        await runtime.ledger.report(
            runtime.ledger_saga_id(params.saga), params.epoch, stored.model_dump(mode="json")
        )


async def _read_discarded_runs(runtime: WorkerRuntime, params: BeginUnwindInput) -> tuple[str, ...]:
    """Return the calls that only a run before a reset has made, and alert to its unsettled completions.

    If such a run has completed, this also commits the saga that it sealed, so it must precede `open_unwind`.
    """
    history = await read_saga_history(get_client(), params.saga, None, TIMINGS.caller_query_timeout)
    if history.has_completed and not parse_saga_id(params.saga).key:
        await runtime.ledger.promote(runtime.ledger_saga_id(params.saga))
    await report_unsettled_completions(runtime, params.saga, history.completions)
    return tuple(name for name in history.untracked_calls if name not in params.expected.beside)


def _create_child_checks(runtime: WorkerRuntime) -> Sequence[Any]:
    @activity.defn(name=HAS_CHILD_CLOSED_ACTIVITY.name)
    async def has_child_closed(params: ChildWorkflowRef) -> bool:
        owner = await describe_owner_workflow(get_client(), params.child)
        return owner.state is not SagaWorkflowState.RUNNING

    @activity.defn(name=CHECK_CHILD_ACTIVITY.name)
    async def check_child(params: CheckChildInput) -> CheckChildResult:
        if not params.has_completed:
            result = await _check_child_with_plugin(runtime, params)
            if result is not None:
                return result
        reason = (
            f"{params.workflow_id} ran on a worker without RescindPlugin, so its effects were not recorded and can't "
            "be undone. Undo them manually, and add the plugin to that worker"
        )
        await runtime.ledger.mistrust(runtime.effect_address(params.step), late=0, why=reason)
        return CheckChildResult(state=RecordState.IN_DOUBT, why=reason)

    return (has_child_closed, check_child)


async def _check_child_with_plugin(
    runtime: WorkerRuntime, params: CheckChildInput
) -> CheckChildResult | None:
    """Describe a child saga that closed without a report, or return None if it may have acted without the plugin."""
    key = params.step.key
    outline = await runtime.ledger.outline(runtime.ledger_saga_id(params.step.saga), under=key)
    effects = [row for row in outline.effects if row.key != key] if outline else []
    # An old child's history has no marker, but a recorded step proves the plugin too.
    if not effects and await may_have_run_without_plugin(get_client(), params.workflow_id, params.run_id):
        return None
    if params.run_id:
        completions = await fetch_completions(get_client(), params.workflow_id, params.run_id)
        await report_unsettled_completions(runtime, params.step.saga, completions)
    undone = (row.restoration for row in effects if row.state is RecordState.UNDONE and row.restoration)
    grades = {Restoration.model_validate(restoration).grade for restoration in undone}
    calls = await query_untracked_calls(get_client(), params.workflow_id, params.run_id)
    return CheckChildResult(state=RecordState.ABSENT, grades=tuple(sorted(grades)), untracked_calls=calls)


async def _find_cleared_steps(
    runtime: WorkerRuntime, params: BeginUnwindInput, waived: Sequence[str]
) -> dict[str, tuple[RecordState, Restoration | None]]:
    """Return the steps that an operator retried, confirmed or resolved while the saga was open, and the `waived`."""
    keys = [*(make_effect_key(params.saga, step) for step in params.unresolved), *waived]
    outline = await runtime.ledger.outline(runtime.ledger_saga_id(params.saga), keys=keys) if keys else None
    cleared: dict[str, tuple[RecordState, Restoration | None]] = {}
    for effect in outline.effects if outline else ():
        restoration = Restoration.model_validate(effect.restoration) if effect.restoration else None
        is_waived = (
            effect.state is RecordState.RESOLVED and restoration and restoration.grade is Grade.RESIDUE
        )
        if effect.state in CLEARED_STATES and (not is_waived or effect.key in waived):
            cleared[_step_id_from_key(params, effect.key)] = effect.state, restoration
    return cleared


def _create_unwind_activities(runtime: WorkerRuntime) -> Sequence[Any]:
    @activity.defn(name=BEGIN_UNWIND_ACTIVITY.name)
    async def begin_unwind(params: BeginUnwindInput) -> BeginUnwindResult:
        """Record the decision to roll back, and return the first page of outstanding steps, newest first.

        If a pivot forbids the rollback, a workflow that `can_stop` gets the pivot in the result instead of an error.
        """
        saga = runtime.ledger_saga_id(params.saga)
        size = runtime.undo_page_size
        expected = (make_effect_key(params.saga, step) for step in params.expected.changes())
        reason = params.reason.model_dump() if params.reason else None
        if reason:
            reason["message"] = redact_message(reason["message"])
        unresolved = [make_effect_key(params.saga, step) for step in params.unresolved]
        discarded = await _read_discarded_runs(runtime, params) if params.was_reset else ()
        calls = (*params.expected.beside, *discarded)
        with fail_on_takeover(IllegalTransition):
            if params.pivot:  # the ledger may be a backup from before the announcement
                await runtime.ledger.restore_pivot(runtime.effect_address(params.pivot))
            try:
                opened = await runtime.ledger.open_unwind(
                    saga,
                    params.epoch,
                    limit=size + 1,  # the extra row shows whether there is another page
                    expected=expected,
                    reason=reason,
                    unresolved=unresolved,
                    reports_waivers=params.reports_waivers,
                )
            except IllegalTransition:
                outline = await runtime.ledger.outline(saga, limit=size)
                if not (params.can_stop and outline and outline.pivot):
                    raise
                return BeginUnwindResult(
                    standing=await _list_outstanding_effects(runtime, params, outline.effects),
                    shown=await has_state_attribute(get_client()),
                    pivot=outline.pivot,
                )
            await _store_untracked_calls(runtime, params, calls)
        notice = params.notice.model_copy(update={"untracked_calls": calls}) if params.notice else None
        await _send_notices(runtime, notice, *params.shared_notices)
        await _record_lost_steps(runtime, params, opened.missing)
        return BeginUnwindResult(
            standing=await _list_outstanding_effects(runtime, params, opened.standing[:size]),
            more=len(opened.standing) > size,
            lost=[_step_id_from_key(params, key) for key in opened.missing],
            cleared=await _find_cleared_steps(runtime, params, opened.waived),
            min_version=opened.min_version,
            discarded_calls=discarded,
            shown=await has_state_attribute(get_client()),
        )

    @activity.defn(name=BEGIN_CHILD_UNWIND_ACTIVITY.name)
    async def begin_child_unwind(params: BeginChildUnwindInput) -> BeginUnwindResult:
        """Return a child saga's outstanding steps. If they are requested by page, halve it until it fits a payload."""
        saga_id = runtime.ledger_saga_id(params.saga)
        limit = None if params.below is None else _MAX_CHILD_PAGE
        await _send_notices(runtime, params.notice, *params.shared_notices)
        while True:
            with fail_on_takeover(IllegalTransition):
                rows = await runtime.ledger.part(
                    saga_id, params.epoch, params.place, below=params.below, limit=limit
                )
            standing = await _list_outstanding_effects(runtime, params, rows)
            if limit is None or limit == 1 or len(to_json(standing)) <= MAX_PAYLOAD_BYTES:
                break
            limit //= 2
        return BeginUnwindResult(
            standing=standing,
            more=limit is not None and len(rows) >= limit,
            shown=await has_state_attribute(get_client()),
        )

    @activity.defn(name=READ_UNDO_ORDER_ACTIVITY.name)
    async def read_undo_order(params: ReadUndoOrderInput) -> ReadUndoOrderResult:
        orders = await runtime.ledger.undo_orders(make_effect_key(params.saga, step) for step in params.steps)
        return ReadUndoOrderResult(orders={_step_id_from_key(params, key): orders[key] for key in orders})

    return (begin_unwind, begin_child_unwind, read_undo_order)


async def _explain_stuck_step(runtime: WorkerRuntime, step: StepRef) -> str:
    if step.tool in runtime.catalogue or (await runtime.steps.fence(runtime.effect_address(step))).origin:
        return f"{format_tool_name(step.tool)} cannot be undone and needs an operator"
    return format_missing_tool(step.tool)


async def _record_lost_steps(runtime: WorkerRuntime, params: SagaRef, lost: Sequence[str]) -> None:
    """Record applied steps that have no row as in doubt, so that the saga cannot close as undone."""
    for key in lost:
        address = EffectAddress(runtime.ledger_saga_id(params.saga), params.epoch, key, (0,))
        await runtime.ledger.mistrust(
            address, late=0, why="the step was applied, but the ledger lost its record"
        )


def _step_id_from_key(params: SagaRef, key: str) -> str:
    return key.removeprefix(make_effect_key(params.saga, ""))


async def _list_outstanding_effects(
    runtime: WorkerRuntime, params: SagaRef, newest_first: Sequence[OutstandingEffectRow]
) -> list[OutstandingEffect]:
    specs = zip(newest_first, await choose_undo_specs(runtime, newest_first), strict=True)
    return drop_oversized_orders([_to_outstanding_effect(params, row, undo) for row, undo in specs])


def drop_oversized_orders(newest_first: Sequence[OutstandingEffect]) -> list[OutstandingEffect]:
    """Drop the `undo_order` of the oldest effects until all fit in one payload. Those are undone one at a time."""
    effects = list(newest_first)
    excess = len(to_json(effects)) - MAX_PAYLOAD_BYTES
    for index in reversed(range(len(effects))):
        if excess <= 0:
            break
        excess -= len(to_json(effects[index].undo_order)) - len("null")
        effects[index] = effects[index].model_copy(update={"undo_order": None})
    return effects


def _to_outstanding_effect(
    params: SagaRef, effect: OutstandingEffectRow | EffectView, undo: UndoSpec | None
) -> OutstandingEffect:
    return OutstandingEffect(
        step=_step_id_from_key(params, effect.key),
        seq=effect.seq,
        tool=effect.tool,
        state=effect.state,
        changed=effect.changed,
        reversal=undo,
        undo_order=effect.undo_order if isinstance(effect, OutstandingEffectRow) else None,
    )


def _create_earlier_effect_activities(runtime: WorkerRuntime) -> Sequence[Any]:
    @activity.defn(name=IS_KEY_USED_ACTIVITY.name)
    async def is_key_used(params: SagaRef) -> bool:
        return await _is_saga_from_earlier_run(runtime, params.saga)

    @activity.defn(name=FIND_UNCLAIMED_STEPS_ACTIVITY.name)
    async def find_unclaimed_steps(params: BeginUnwindInput) -> BeginUnwindResult:
        return BeginUnwindResult(standing=await _find_unclaimed_steps(runtime, params))

    @activity.defn(name=HAS_COMMITTED_ACTIVITY.name)
    async def has_committed(params: SagaRef) -> bool:
        outline = await runtime.ledger.outline(runtime.ledger_saga_id(params.saga), keys=[])
        return outline is not None and outline.state is SagaState.COMMITTED

    return (is_key_used, find_unclaimed_steps, has_committed)


async def _is_saga_from_earlier_run(runtime: WorkerRuntime, saga: str) -> bool:
    """Return whether the saga exists, unless the calling run started it before being reset."""
    view = await runtime.ledger.show(runtime.ledger_saga_id(saga))
    if view is None:
        return await runtime.ledger.find_purged(saga, runtime.namespace_id) is not None
    run_id = activity.info().workflow_run_id
    handle = get_client().get_workflow_handle(split_saga_id(saga)[0], run_id=run_id)
    first = await anext(handle.fetch_history_events(page_size=1))
    was_reset = first.workflow_execution_started_event_attributes.original_execution_run_id != run_id
    return not was_reset or view.started < first.event_time.ToDatetime(UTC)


async def _find_unclaimed_steps(runtime: WorkerRuntime, params: BeginUnwindInput) -> list[OutstandingEffect]:
    """Return the outstanding steps that the workflow does not expect, if all can be undone without the others.

    Here a step is *claimed* if the workflow expects it. That is unrelated to the claim by which an undo takes a saga.
    """
    view = await runtime.ledger.show(runtime.ledger_saga_id(params.saga))
    if view is None or view.state is not SagaState.OPEN:
        return []
    expected = {make_effect_key(params.saga, step) for step in params.expected.standing()}
    outstanding = [effect for effect in view.effects if effect.state in OUTSTANDING_STATES]
    claimed = [effect for effect in outstanding if effect.key in expected]
    unclaimed = [effect for effect in outstanding if effect.key not in expected]
    if not all(_can_undo_alone(runtime.catalogue, effect, claimed) for effect in unclaimed):
        return []
    return [
        _to_outstanding_effect(params, effect, build_undo_spec(runtime.catalogue[effect.tool]))
        for effect in unclaimed
    ]


def _can_undo_alone(catalogue: Catalogue, effect: EffectView, claimed: Sequence[EffectView]) -> bool:
    """Return whether this is a quick step of the root saga that no claimed step may have relied on or overwritten."""
    tool = catalogue.get(effect.tool)
    origin = parse_origin(effect.origin)
    is_in_child_saga = len(effect.seq) > 1
    if is_in_child_saga or not tool:
        return False
    ran_as_quick = origin is not None and origin.undo.quick
    if not (tool.quick or ran_as_quick):
        return False
    for later in (other for other in claimed if other.seq >= effect.seq):
        if not later.changed:  # it may have been a no-op only because this effect existed
            return False
        if later.digest == effect.digest:  # the same request may have produced the same effect
            return False
        may_have_resources = later.tool not in catalogue or bool(catalogue[later.tool].acts_on)
        if tool.acts_on and may_have_resources:
            return False
    return True


async def has_state_attribute(client: Client) -> bool:
    """Return True if the client's namespace has the `RescindState` search attribute."""
    return await has_attributes(client, STATE_ATTRIBUTE)


async def has_attributes(client: Client, *attributes: SearchAttributeKey[str]) -> bool:
    """Return True if the namespace is known to have all the attributes. Setting a missing one blocks a workflow.

    All of a client's activities share one visibility query for each attribute, which needs no admin permission.
    """
    for attribute in attributes:
        probe = _attribute_probes.setdefault(client, {}).setdefault(attribute.name, _AttributeProbe())
        async with probe.lock:
            if time.monotonic() - probe.checked_at > TIMINGS.search_attribute_cache_seconds:
                try:
                    query = f"{attribute.name} = 'probe'"
                    await client.count_workflows(query, rpc_timeout=TIMINGS.search_attribute_timeout)
                    probe.is_registered = True
                except RPCError as error:
                    if error.status not in _TRANSIENT_STATUSES:
                        probe.is_registered = False
                probe.checked_at = time.monotonic()
        if not probe.is_registered:
            return False
    return True


def _redact_errors(report: JsonValue) -> JsonValue:
    """Redact the errors of a report and its steps. The workflow may have them from an activity that is not a step."""
    if not isinstance(report, dict):
        return report
    redacted = dict(report)
    if isinstance(error := report.get("error"), str):
        redacted["error"] = redact_message(error)
    if isinstance(steps := report.get("steps"), list):
        redacted["steps"] = [_redact_errors(step) for step in steps]
    return redacted
