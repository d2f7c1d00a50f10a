"""Finds a workflow's sagas in the ledger, and builds a saga's current report from its rows."""

from typing import TypeVar

from pydantic import BaseModel, JsonValue, ValidationError

from rescind._core.contract._models import Grade, Restoration
from rescind._core.ledger._client import Ledger
from rescind._core.ledger._views import EffectView, SagaSummary, SagaView
from rescind._core.protocol._formatting import format_step_summary, mask_stored_request
from rescind._core.protocol._keys import parse_saga_id, split_saga_id
from rescind._core.protocol._report import (
    CompensationStatus,
    Outcome,
    SagaReport,
    StepReport,
    get_step_undo_status,
)
from rescind._core.protocol._states import OUTSTANDING_STATES, RecordState, SagaState

ModelT = TypeVar("ModelT", bound=BaseModel)

_UNRESOLVED_STATES = (RecordState.STUCK, RecordState.IN_DOUBT)
_MAX_SAGAS_PER_WORKFLOW_ID = 1_000


def strip_namespace(saga: str) -> str:
    """Return the `<workflow ID>/<first run ID>` part of a saga's ledger ID."""
    return saga.partition("/")[2]


def workflow_id_from_ledger_id(saga: str) -> str:
    """Return the workflow ID contained in a saga's ledger ID."""
    return split_saga_id(strip_namespace(saga))[0]


async def list_workflow_sagas(ledger: Ledger, namespace_id: str, workflow_id: str) -> list[SagaSummary]:
    """Return the sagas of a workflow ID, newest first."""
    summaries = await ledger.sagas(f"{namespace_id}/{workflow_id}/", _MAX_SAGAS_PER_WORKFLOW_ID)
    return [saga for saga in summaries if workflow_id_from_ledger_id(saga.id) == workflow_id]


def has_committed_effects(saga: SagaSummary) -> bool:
    """Return True if the saga is sealed or committed and has outstanding effects."""
    return saga.state in (SagaState.SEALED, SagaState.COMMITTED) and saga.standing > 0


def build_report_from_ledger(view: SagaView) -> SagaReport:
    """Combine the report that the workflow last stored with the current state of each effect."""
    stored_report = _parse_if_valid(SagaReport, view.report)
    by_step = {step.step: step for step in stored_report.steps} if stored_report else {}
    failed = view.state in (SagaState.UNWINDING, SagaState.CLOSED)
    key = f"{strip_namespace(view.id)}/"
    steps = [
        _build_step_report(effect, effect.key.removeprefix(key), by_step, failed=failed)
        for effect in view.effects
    ]
    return SagaReport(
        saga=strip_namespace(view.id),
        outcome=_derive_outcome(view, stored_report),
        failed_at=stored_report.failed_at if stored_report else None,
        error=stored_report.error if stored_report else None,
        steps=steps,
        beside=stored_report.beside if stored_report else [],
    )


def _derive_outcome(view: SagaView, stored_report: SagaReport | None) -> Outcome:
    match view.state:
        case SagaState.OPEN:
            return Outcome.RUNNING
        case SagaState.SEALED | SagaState.COMMITTED:
            if any(effect.state in _UNRESOLVED_STATES for effect in view.effects):
                return Outcome.INCOMPLETE
            awaits_commit = view.state is SagaState.SEALED and parse_saga_id(view.id).key
            return Outcome.RUNNING if view.part or awaits_commit else Outcome.COMPLETED
        case SagaState.CLOSED if any(map(_is_resolved_with_residue, view.effects)):
            return Outcome.LEFT
        case SagaState.CLOSED:
            was_cancelled = stored_report and stored_report.outcome is Outcome.CANCELED
            return Outcome.CANCELED if was_cancelled else Outcome.UNDONE
        case SagaState.UNWINDING:
            has_unwound = stored_report and stored_report.outcome is not Outcome.COMPLETED
            needs_operator = has_unwound or _has_only_unresolved_effects(view)
            return Outcome.INCOMPLETE if needs_operator else Outcome.RUNNING


def _has_only_unresolved_effects(view: SagaView) -> bool:
    """Return True if the remaining effects all wait for an operator rather than for an undo."""
    outstanding = (effect for effect in view.effects if effect.state in OUTSTANDING_STATES and effect.changed)
    has_unresolved = any(effect.state in _UNRESOLVED_STATES for effect in view.effects)
    return has_unresolved and all(effect.state in _UNRESOLVED_STATES for effect in outstanding)


def _build_step_report(
    effect: EffectView, name: str, reported_steps: dict[str, StepReport], *, failed: bool
) -> StepReport:
    reported = reported_steps.get(name)
    return StepReport(
        step=name,
        tool=effect.tool or (reported.tool if reported else ""),
        summary=reported.summary
        if reported
        else format_step_summary(effect.tool, mask_stored_request(effect.request, effect.origin)),
        state=effect.state,
        compensation=_derive_compensation_status(effect) if failed else None,
        restoration=_parse_if_valid(Restoration, effect.restoration),
        changed=effect.changed,
        recovered_by_lookup=effect.found,
        result=effect.result,
        error=_get_step_error(effect, reported),
    )


def _get_step_error(effect: EffectView, reported: StepReport | None) -> str | None:
    """Return the step's error, omitting an undo error that has since been resolved."""
    if reported is None or (reported.state in _UNRESOLVED_STATES and reported.state is not effect.state):
        return effect.error if effect.state in OUTSTANDING_STATES else None
    return reported.error or (effect.error if effect.state in OUTSTANDING_STATES else None)


def _is_resolved_with_residue(effect: EffectView) -> bool:
    restoration = _parse_if_valid(Restoration, effect.restoration)
    has_residue = restoration is not None and restoration.grade is Grade.RESIDUE
    return has_residue and effect.state is RecordState.RESOLVED


def _derive_compensation_status(effect: EffectView) -> CompensationStatus:
    remains = (effect.state in OUTSTANDING_STATES and effect.changed) or _is_resolved_with_residue(effect)
    return get_step_undo_status(effect.state, changed=effect.changed, remains=remains)


def _parse_if_valid(model: type[ModelT], stored: JsonValue) -> ModelT | None:
    try:
        return model.model_validate(stored)
    except ValidationError:
        return None
