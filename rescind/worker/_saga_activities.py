"""Saga-level activities: begin an unwind, mark a step stuck, seal, store the report and poll a child."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from temporalio import activity

from rescind.ledger import IllegalTransition, OutstandingEffectRow, Refused, TakenOver
from rescind.ledger._report import has_committed_effects, list_workflow_sagas, strip_namespace
from rescind.protocol._checkpoint import BeginUnwindInput
from rescind.protocol._keys import make_effect_key, split_saga_id
from rescind.protocol._payloads import (
    BeginChildUnwindInput,
    BeginUnwindResult,
    ChildWorkflowRef,
    CompletedSagaIds,
    OutstandingEffect,
    SagaRef,
    SealInput,
    StoreReportInput,
    UndoInput,
    build_undo_spec,
)
from rescind.protocol._saga_activities import (
    BEGIN_CHILD_UNWIND_ACTIVITY,
    BEGIN_UNWIND_ACTIVITY,
    FIND_COMPLETED_SAGAS_ACTIVITY,
    HAS_CHILD_CLOSED_ACTIVITY,
    MARK_STUCK_ACTIVITY,
    SEAL_ACTIVITY_NAME,
    STORE_REPORT_ACTIVITY,
)
from rescind.worker._failures import seal_rejected_error, taken_over_error
from rescind.worker._runtime import WorkerRuntime
from rescind.worker._search_attributes import has_state_attribute
from rescind.worker._workflow_status import SagaWorkflowState, describe_owner_workflow


def create_saga_activities(runtime: WorkerRuntime) -> Sequence[Any]:
    """Return the saga-level activities for a worker to register."""

    @activity.defn(name=BEGIN_UNWIND_ACTIVITY.name)
    async def open_unwind(params: BeginUnwindInput) -> BeginUnwindResult:
        with _fail_on_takeover():
            saga = runtime.ledger_saga_id(params.saga)
            outstanding = await runtime.ledger.unwind(saga, params.epoch, limit=runtime.undo_page_size + 1)
        expected_keys = (make_effect_key(params.saga, step) for step in params.expected.changes())
        lost = await runtime.ledger.missing(expected_keys)
        page = outstanding[: runtime.undo_page_size]
        return BeginUnwindResult(
            standing=[_to_outstanding_effect(runtime, params, effect) for effect in page],
            more=len(outstanding) > runtime.undo_page_size,
            lost=[_step_id_from_key(params, key) for key in lost],
            shown=await has_state_attribute(activity.client()),
        )

    @activity.defn(name=BEGIN_CHILD_UNWIND_ACTIVITY.name)
    async def open_part(params: BeginChildUnwindInput) -> BeginUnwindResult:
        with _fail_on_takeover():
            saga_id = runtime.ledger_saga_id(params.saga)
            outstanding = await runtime.ledger.part(saga_id, params.epoch, params.place)
        return BeginUnwindResult(
            standing=[_to_outstanding_effect(runtime, params, effect) for effect in outstanding],
            shown=await has_state_attribute(activity.client()),
        )

    @activity.defn(name=MARK_STUCK_ACTIVITY.name)
    async def give_up(params: UndoInput) -> None:
        with _fail_on_takeover():
            address = runtime.effect_address(params)
            await runtime.ledger.give_up(address, _format_stuck_reason(runtime, params.tool))

    @activity.defn(name=SEAL_ACTIVITY_NAME)
    async def seal(params: SealInput) -> list[str]:
        with _fail_on_takeover():
            saga_id = runtime.ledger_saga_id(params.saga)
            sealed = await runtime.ledger.seal(saga_id, params.epoch, params.digest)
        if isinstance(sealed, Refused):
            raise seal_rejected_error(sealed)
        if params.final:
            await runtime.ledger.promote(runtime.ledger_saga_id(params.saga))
        return params.table

    @activity.defn(name=STORE_REPORT_ACTIVITY.name)
    async def report(params: StoreReportInput) -> list[str]:
        with _fail_on_takeover():
            await runtime.ledger.report(runtime.ledger_saga_id(params.saga), params.epoch, params.report)
        return params.table

    @activity.defn(name=FIND_COMPLETED_SAGAS_ACTIVITY.name)
    async def done_before(params: SagaRef) -> CompletedSagaIds:
        workflow_id = split_saga_id(params.saga)[0]
        summaries = await list_workflow_sagas(runtime.ledger, runtime.namespace_id, workflow_id)
        committed = (strip_namespace(saga.id) for saga in summaries if has_committed_effects(saga))
        return CompletedSagaIds(sagas=[saga for saga in committed if saga != params.saga])

    @activity.defn(name=HAS_CHILD_CLOSED_ACTIVITY.name)
    async def has_closed(params: ChildWorkflowRef) -> bool:
        owner = await describe_owner_workflow(activity.client(), params.child)
        return owner.state is not SagaWorkflowState.RUNNING

    return (open_unwind, open_part, give_up, seal, report, done_before, has_closed)


class _fail_on_takeover:  # noqa: N801  (used like a context manager function)
    """Raises a non-retryable failure if the ledger reports that this run no longer owns the saga."""

    def __enter__(self) -> None: ...

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if isinstance(error, TakenOver | IllegalTransition):
            raise taken_over_error(error) from error


def _format_stuck_reason(runtime: WorkerRuntime, tool: str) -> str:
    if tool in runtime.catalogue:
        return f"{tool} cannot be undone and needs an operator"
    return (
        f"the tool {tool!r} is not registered on this worker; it may have been renamed or removed. Nothing was "
        "changed. Start a worker that has the tool and run `rescind retry`, or undo the step manually"
    )


def _step_id_from_key(params: SagaRef, key: str) -> str:
    return key.removeprefix(make_effect_key(params.saga, ""))


def _to_outstanding_effect(
    runtime: WorkerRuntime, params: SagaRef, effect: OutstandingEffectRow
) -> OutstandingEffect:
    is_registered = effect.tool in runtime.catalogue
    return OutstandingEffect(
        step=_step_id_from_key(params, effect.key),
        seq=effect.seq,
        tool=effect.tool,
        state=effect.state,
        changed=effect.changed,
        reversal=build_undo_spec(runtime.catalogue[effect.tool]) if is_registered else None,
    )
