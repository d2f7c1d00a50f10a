"""Activities that find what the ledger holds from an earlier run, a child saga or a discarded workflow task."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC
from typing import Any

from temporalio import activity

from rescind.adapters._compensation_calls import find_compensated_tools, is_compensation_of
from rescind.contract._catalogue import Catalogue
from rescind.ledger import EffectView
from rescind.protocol._checkpoint import BeginUnwindInput
from rescind.protocol._explicit_undo import (
    COMPENSATED_STATES,
    FIND_COMPENSATED_STEP_ACTIVITY,
    RECORD_EXPLICIT_UNDO_ACTIVITY,
    FindCompensatedStepInput,
    RecordExplicitUndoInput,
)
from rescind.protocol._keys import make_effect_key, split_saga_id
from rescind.protocol._origin import parse_origin
from rescind.protocol._payloads import (
    BeginUnwindResult,
    OutstandingEffect,
    SagaRef,
    StepResult,
    build_undo_spec,
)
from rescind.protocol._saga_activities import FIND_UNCLAIMED_STEPS_ACTIVITY, IS_KEY_USED_ACTIVITY
from rescind.protocol._states import OUTSTANDING_STATES, RecordState, SagaState
from rescind.worker._runtime import WorkerRuntime


def create_earlier_effect_activities(runtime: WorkerRuntime) -> Sequence[Any]:
    """Return the activities for a worker to register."""

    @activity.defn(name=IS_KEY_USED_ACTIVITY.name)
    async def is_key_used(params: SagaRef) -> bool:
        return await _is_saga_from_earlier_run(runtime, params.saga)

    @activity.defn(name=FIND_UNCLAIMED_STEPS_ACTIVITY.name)
    async def find_unclaimed_steps(params: BeginUnwindInput) -> BeginUnwindResult:
        return BeginUnwindResult(standing=await _find_unclaimed_steps(runtime, params))

    @activity.defn(name=FIND_COMPENSATED_STEP_ACTIVITY.name)
    async def find_compensated_step(params: FindCompensatedStepInput) -> BeginUnwindResult:
        effect = await _find_compensated_step(runtime, params)
        return BeginUnwindResult(standing=[effect] if effect else [])

    @activity.defn(name=RECORD_EXPLICIT_UNDO_ACTIVITY.name)
    async def record_explicit_undo(params: RecordExplicitUndoInput) -> StepResult:
        return StepResult(
            state=await runtime.ledger.record_explicit_undo(runtime.effect_address(params.step))
        )

    return (is_key_used, find_unclaimed_steps, find_compensated_step, record_explicit_undo)


async def _find_compensated_step(
    runtime: WorkerRuntime, params: FindCompensatedStepInput
) -> OutstandingEffect | None:
    view, call = await runtime.ledger.show(runtime.ledger_saga_id(params.saga)), params.call
    tools, claimed = find_compensated_tools(call.service, call.name), set(params.claimed)
    inherited = {params.inherited.step_prefix + step for step in params.inherited.standing()}
    children = tuple(f"{child}/" for child in params.children)
    for effect in sorted(view.effects if view else (), key=lambda effect: effect.seq, reverse=True):
        step = effect.key.removeprefix(make_effect_key(params.saga, ""))
        is_eligible = step not in claimed and (step in inherited or step.startswith(children))
        if not (is_eligible and effect.tool in tools and effect.state in COMPENSATED_STATES):
            continue
        declaration, origin = tools[effect.tool], parse_origin(effect.origin)
        if is_compensation_of(
            call,
            declaration,
            effect.request,
            effect.result,
            origin.task_queue if origin else None,
            must_be_whole=effect.state is RecordState.APPLIED,
        ):
            undo = (
                origin.undo
                if origin
                else build_undo_spec(declaration.tool).model_copy(update={"queue": call.target})
            )
            return OutstandingEffect(
                step=step,
                seq=effect.seq,
                tool=effect.tool,
                state=effect.state,
                changed=effect.changed,
                reversal=undo,
            )
    return None


async def _is_saga_from_earlier_run(runtime: WorkerRuntime, saga: str) -> bool:
    """Return whether the saga exists, unless the calling run started it before being reset."""
    view = await runtime.ledger.show(runtime.ledger_saga_id(saga))
    if view is None:
        return await runtime.ledger.find_purged(saga, runtime.namespace_id) is not None
    run_id = activity.info().workflow_run_id
    handle = activity.client().get_workflow_handle(split_saga_id(saga)[0], run_id=run_id)
    first = await anext(handle.fetch_history_events(page_size=1))
    was_reset = first.workflow_execution_started_event_attributes.original_execution_run_id != run_id
    return not was_reset or view.started < first.event_time.ToDatetime(UTC)


async def _find_unclaimed_steps(runtime: WorkerRuntime, params: BeginUnwindInput) -> list[OutstandingEffect]:
    """Return the outstanding steps that the workflow does not expect, if all can be undone without the others."""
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
        OutstandingEffect(
            step=effect.key.removeprefix(make_effect_key(params.saga, "")),
            seq=effect.seq,
            tool=effect.tool,
            state=effect.state,
            changed=effect.changed,
            reversal=build_undo_spec(runtime.catalogue[effect.tool]),
        )
        for effect in unclaimed
    ]


def _can_undo_alone(catalogue: Catalogue, effect: EffectView, claimed: Sequence[EffectView]) -> bool:
    """Return whether this is a quick step of the root saga that no claimed step may have relied on or overwritten."""
    if len(effect.seq) > 1 or effect.tool not in catalogue or not catalogue[effect.tool].quick:
        return False
    has_resources = bool(catalogue[effect.tool].acts_on)
    return not any(
        not other.changed
        or other.digest == effect.digest
        or (has_resources and (other.tool not in catalogue or catalogue[other.tool].acts_on))
        for other in claimed
        if other.seq >= effect.seq
    )
