"""Saga-level activities: begin an unwind, mark a step stuck, seal, store the report and poll a child."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from pydantic_core import to_json
from temporalio import activity

from rescind.ledger import EffectAddress, IllegalTransition, OutstandingEffectRow, Refused, TakenOver
from rescind.protocol._checkpoint import BeginUnwindInput
from rescind.protocol._keys import make_effect_key
from rescind.protocol._payloads import (
    MAX_PAYLOAD_BYTES,
    BeginChildUnwindInput,
    BeginUnwindResult,
    ChildWorkflowRef,
    OutstandingEffect,
    ReadUndoOrderInput,
    ReadUndoOrderResult,
    SagaRef,
    SealInput,
    StepRef,
    StepResult,
    StoreReportInput,
    UndoInput,
    build_undo_spec,
)
from rescind.protocol._report import Outcome, SagaReport
from rescind.protocol._saga_activities import (
    BEGIN_CHILD_UNWIND_ACTIVITY,
    BEGIN_UNWIND_ACTIVITY,
    HAS_CHILD_CLOSED_ACTIVITY,
    MARK_STUCK_ACTIVITY,
    READ_UNDO_ORDER_ACTIVITY,
    SEAL_ACTIVITY_NAME,
    STORE_REPORT_ACTIVITY,
    STORE_REPORT_LOCALLY_ACTIVITY,
)
from rescind.protocol._states import SagaState
from rescind.protocol._step_queue import (
    CHECK_QUEUE_ACTIVITY,
    CHECK_TOOL_ACTIVITY,
    CheckQueueInput,
    StepQueueCheck,
)
from rescind.worker._earlier_effects import create_earlier_effect_activities
from rescind.worker._failures import seal_rejected_error, taken_over_error
from rescind.worker._lock_activities import create_lock_activities
from rescind.worker._recovery_request import retry_cleared_conflicts
from rescind.worker._runtime import WorkerRuntime
from rescind.worker._search_attributes import has_state_attribute
from rescind.worker._step_queues import choose_undo_spec, format_missing_tool, has_activity_workers
from rescind.worker._workflow_status import SagaWorkflowState, describe_owner_workflow


def create_saga_activities(runtime: WorkerRuntime) -> Sequence[Any]:
    """Return the saga-level activities for a worker to register."""

    @activity.defn(name=MARK_STUCK_ACTIVITY.name)
    async def give_up(params: UndoInput) -> None:
        with _fail_on_takeover():
            address = runtime.effect_address(params)
            await runtime.ledger.give_up(address, await _explain_stuck_step(runtime, params))

    @activity.defn(name=SEAL_ACTIVITY_NAME)
    async def seal(params: SealInput) -> list[str]:
        with _fail_on_takeover():
            saga_id = runtime.ledger_saga_id(params.saga)
            sealed = await runtime.ledger.seal(saga_id, params.epoch, params.digest)
            if isinstance(sealed, Refused):
                raise seal_rejected_error(sealed)
            if calls := list(params.untracked_calls):
                stored = SagaReport(saga=params.saga, outcome=Outcome.COMPLETED, beside=calls)
                await runtime.ledger.report(saga_id, params.epoch, stored.model_dump(mode="json"))
        if params.final and await runtime.ledger.promote(saga_id) is not SagaState.COMMITTED:
            raise taken_over_error(
                IllegalTransition(f"Saga {params.saga} began to be undone before its commit.")
            )
        return params.table

    @activity.defn(name=STORE_REPORT_ACTIVITY.name)
    async def report(params: StoreReportInput) -> list[str]:
        with _fail_on_takeover():
            await runtime.ledger.report(runtime.ledger_saga_id(params.saga), params.epoch, params.report)
        await retry_cleared_conflicts(activity.client(), runtime, params.saga)
        return params.table

    @activity.defn(name=STORE_REPORT_LOCALLY_ACTIVITY.name)
    async def report_locally(params: StoreReportInput) -> StoreReportInput:
        await report(params)
        return params

    @activity.defn(name=HAS_CHILD_CLOSED_ACTIVITY.name)
    async def has_closed(params: ChildWorkflowRef) -> bool:
        owner = await describe_owner_workflow(activity.client(), params.child)
        return owner.state is not SagaWorkflowState.RUNNING

    return (
        *_create_unwind_openers(runtime),
        give_up,
        seal,
        report,
        report_locally,
        has_closed,
        *_create_queue_checks(runtime),
        *create_lock_activities(runtime),
        *create_earlier_effect_activities(runtime),
    )


def _create_unwind_openers(runtime: WorkerRuntime) -> Sequence[Any]:
    @activity.defn(name=BEGIN_UNWIND_ACTIVITY.name)
    async def open_unwind(params: BeginUnwindInput) -> BeginUnwindResult:
        saga, size = runtime.ledger_saga_id(params.saga), runtime.undo_page_size
        expected = (make_effect_key(params.saga, step) for step in params.expected.changes())
        with _fail_on_takeover():
            opened = await runtime.ledger.open_unwind(saga, params.epoch, limit=size + 1, expected=expected)
        await _record_lost_steps(runtime, params, opened.missing)
        return BeginUnwindResult(
            standing=_list_outstanding_effects(runtime, params, opened.standing[:size]),
            more=len(opened.standing) > size,
            lost=[_step_id_from_key(params, key) for key in opened.missing],
            min_version=opened.min_version,
            shown=await has_state_attribute(activity.client()),
        )

    @activity.defn(name=BEGIN_CHILD_UNWIND_ACTIVITY.name)
    async def open_part(params: BeginChildUnwindInput) -> BeginUnwindResult:
        with _fail_on_takeover():
            saga_id = runtime.ledger_saga_id(params.saga)
            outstanding = await runtime.ledger.part(saga_id, params.epoch, params.place)
        return BeginUnwindResult(
            standing=_list_outstanding_effects(runtime, params, outstanding),
            shown=await has_state_attribute(activity.client()),
        )

    @activity.defn(name=READ_UNDO_ORDER_ACTIVITY.name)
    async def read_undo_order(params: ReadUndoOrderInput) -> ReadUndoOrderResult:
        orders = await runtime.ledger.undo_orders(make_effect_key(params.saga, step) for step in params.steps)
        return ReadUndoOrderResult(orders={_step_id_from_key(params, key): orders[key] for key in orders})

    return (open_unwind, open_part, read_undo_order)


def _create_queue_checks(runtime: WorkerRuntime) -> Sequence[Any]:
    async def escalate(step: StepRef, reason: str) -> StepQueueCheck:
        with _fail_on_takeover():
            state = await runtime.ledger.escalate_step(runtime.effect_address(step), reason)
        return StepQueueCheck(escalated=StepResult(state=state, why=reason))

    @activity.defn(name=CHECK_QUEUE_ACTIVITY.name)
    async def check_queue(params: CheckQueueInput) -> StepQueueCheck:
        if await has_activity_workers(activity.client(), params.task_queue, params.since):
            return StepQueueCheck()
        reason = (
            f"no worker polls the step's task queue {params.task_queue!r}, and it is never undone on another. Start a "
            "worker there, or undo the step manually"
        )
        return await escalate(params.step, reason)

    @activity.defn(name=CHECK_TOOL_ACTIVITY.name)
    async def check_tool(params: StepRef) -> StepQueueCheck:
        if tool := runtime.catalogue.get(params.tool):
            return StepQueueCheck(undo=build_undo_spec(tool))
        return await escalate(params, format_missing_tool(params.tool))

    return (check_queue, check_tool)


class _fail_on_takeover:  # noqa: N801  (used like a context manager function)
    """Raises a non-retryable failure if the ledger reports that this run no longer owns the saga."""

    def __enter__(self) -> None: ...

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if isinstance(error, TakenOver | IllegalTransition):
            raise taken_over_error(error) from error


async def _explain_stuck_step(runtime: WorkerRuntime, step: StepRef) -> str:
    if step.tool in runtime.catalogue or (await runtime.ledger.fence(runtime.effect_address(step))).origin:
        return f"{step.tool} cannot be undone and needs an operator"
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


def _list_outstanding_effects(
    runtime: WorkerRuntime, params: SagaRef, newest_first: Sequence[OutstandingEffectRow]
) -> list[OutstandingEffect]:
    return drop_oversized_orders([_to_outstanding_effect(runtime, params, row) for row in newest_first])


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
    runtime: WorkerRuntime, params: SagaRef, effect: OutstandingEffectRow
) -> OutstandingEffect:
    return OutstandingEffect(
        step=_step_id_from_key(params, effect.key),
        seq=effect.seq,
        tool=effect.tool,
        state=effect.state,
        changed=effect.changed,
        reversal=choose_undo_spec(runtime.catalogue, effect),
        undo_order=effect.undo_order,
    )
