"""Finds a workflow's sagas in the ledger, and builds a saga's current report from its rows."""

from typing import Any, TypeVar, cast

from pydantic import BaseModel, JsonValue, ValidationError

from rescind._core.contract._models import Grade, Restoration
from rescind._core.contract._sentences import POSSIBLE_DUPLICATE_MESSAGE
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._client import Ledger
from rescind._core.ledger._views import EffectView, SagaSummary, SagaView, UnapprovedStep
from rescind._core.protocol._formatting import summarize_stored_step
from rescind._core.protocol._keys import parse_saga_id, split_saga_id
from rescind._core.protocol._remains import describe_remains
from rescind._core.protocol._report import (
    CompensationStatus,
    Outcome,
    SagaReport,
    StepReport,
    get_step_undo_status,
)
from rescind._core.protocol._states import OUTSTANDING_STATES, RecordState, SagaState
from rescind._core.protocol._status import SagaStatus

ModelT = TypeVar("ModelT", bound=BaseModel)

_MAX_SAGAS_PER_WORKFLOW_ID = 20

_ROLLED_BACK_STATES = (SagaState.UNWINDING, SagaState.CLOSED)


def strip_namespace(saga: str) -> str:
    """Return the `<workflow ID>/<first run ID>` part of a saga's ledger ID."""
    return saga.partition("/")[2]


def workflow_id_from_ledger_id(saga: str) -> str:
    """Return the workflow ID contained in a saga's ledger ID."""
    return split_saga_id(strip_namespace(saga))[0]


async def list_workflow_sagas(ledger: Ledger, namespace_id: str, workflow_id: str) -> list[SagaSummary]:
    """Return a workflow ID's unfinished sagas, its newest with committed effects and its newest without a key.

    The newest comes first.
    """
    return await ledger._call_for_value(  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]  # (same package)
        list[SagaSummary], "list_workflow_sagas", f"{namespace_id}/{workflow_id}", _MAX_SAGAS_PER_WORKFLOW_ID
    )


def has_committed_effects(saga: SagaSummary) -> bool:
    """Return True if the saga is sealed or committed and has outstanding effects."""
    return saga.state in (SagaState.SEALED, SagaState.COMMITTED) and saga.standing > 0


def build_report_from_ledger(view: SagaView) -> SagaReport:
    """Combine the report that the workflow last stored with the current state of each effect."""
    stored_report = _parse_if_valid(SagaReport, view.report)
    by_step = {step.step: step for step in stored_report.steps} if stored_report else {}
    outcome = _get_outcome(view, stored_report)
    key = f"{strip_namespace(view.id)}/"
    steps = [_build_step_report(effect, effect.key.removeprefix(key), by_step) for effect in view.effects]
    if view.state in _ROLLED_BACK_STATES:
        for effect, step in zip(view.effects, steps, strict=True):
            is_pending = effect.state in OUTSTANDING_STATES and not effect.state.is_unresolved
            if not (is_pending and outcome is Outcome.RUNNING):  # its undo has not failed
                step.compensation = _derive_compensation_status(effect)
    if view.unapproved:
        steps = _add_unapproved_steps(view, steps, by_step)
    return SagaReport(
        saga=strip_namespace(view.id),
        outcome=outcome,
        failed_at=stored_report.failed_at if stored_report else None,
        error=stored_report.error if stored_report else None,
        steps=steps,
        beside=stored_report.beside if stored_report else [],
        status=view.status,
        note=None,
        pivot=view.pivot,
    )


def _add_unapproved_steps(
    view: SagaView, steps: list[StepReport], reported: dict[str, StepReport]
) -> list[StepReport]:
    """Insert the steps that never started for lack of an approval, and say why."""
    by_key = {effect.key: step for effect, step in zip(view.effects, steps, strict=True)}
    places: dict[str | None, int] = {key: place for place, key in enumerate(by_key)}
    for unapproved in view.unapproved:
        built = _build_unapproved_step(view, unapproved, reported)
        # A step has an effect row if its own call asked for the approval.
        by_key.setdefault(unapproved.key, built).error = built.error
        places.setdefault(unapproved.key, places.get(unapproved.follows, -1))
    steps = [by_key[key] for key in sorted(by_key, key=places.__getitem__)]
    # Concurrent steps can reach the ledger in any order, so the workflow's order counts if it is known.
    order = {name: place for place, name in enumerate(reported)}
    return (
        sorted(steps, key=lambda step: order[step.step])
        if all(step.step in order for step in steps)
        else steps
    )


def _build_unapproved_step(
    view: SagaView, unapproved: UnapprovedStep, reported: dict[str, StepReport]
) -> StepReport:
    shown = cast("dict[str, Any]", unapproved.shown)
    vote = unapproved.refused
    name = unapproved.key.removeprefix(f"{strip_namespace(view.id)}/")
    tool = shown.get("tool", "")
    step = reported.get(name)
    error = "the approval request has expired" if unapproved.is_expired else "the step was not started"
    if vote:
        error = f"rejected by {vote.who}: {vote.note}" if vote.note else f"rejected by {vote.who}"
    return StepReport(
        step=name,
        tool=tool,
        summary=format_tool_name(step.summary)
        if step
        else summarize_stored_step(tool, shown.get("request"), None),
        state=RecordState.ABSENT,
        compensation=CompensationStatus.NOT_NEEDED if view.state in _ROLLED_BACK_STATES else None,
        error=(step and step.error) or error,
    )


def _get_outcome(view: SagaView, stored_report: SagaReport | None) -> Outcome:
    """Translate the status into the coarser outcome, which JSON output and exit codes have had since 0.1.0."""
    reported = stored_report.outcome if stored_report else Outcome.COMPLETED
    match view.status, view.state:
        case SagaStatus.NEEDS_A_PERSON, _:
            return Outcome.INCOMPLETE
        case _ if view.has_stopped:
            return Outcome.INCOMPLETE
        case SagaStatus.NOT_CLEAN, _:
            return Outcome.LEFT
        case _, SagaState.CLOSED:
            return Outcome.CANCELED if reported is Outcome.CANCELED else Outcome.UNDONE
        case _, SagaState.UNWINDING if reported is not Outcome.COMPLETED:  # an earlier undo has ended
            return Outcome.INCOMPLETE
        case _:
            is_committed = view.state is SagaState.COMMITTED or (
                view.state is SagaState.SEALED and not parse_saga_id(view.id).key
            )
            return Outcome.COMPLETED if is_committed and not view.part else Outcome.RUNNING


def _build_step_report(effect: EffectView, name: str, reported_steps: dict[str, StepReport]) -> StepReport:
    reported = reported_steps.get(name)
    error = _get_step_error(effect, reported)
    may_remain = effect.state in OUTSTANDING_STATES or _is_resolved_with_residue(effect)
    return StepReport(
        step=name,
        tool=effect.tool or (reported.tool if reported else ""),
        summary=format_tool_name(reported.summary)  # up to 0.4.0, it began with the stored name
        if reported and not (effect.tool and reported.has_placeholder_summary)
        else summarize_stored_step(effect.tool, effect.request, effect.origin),
        state=effect.state,
        restoration=_parse_if_valid(Restoration, effect.restoration),
        changed=effect.changed,
        recovered_by_lookup=effect.found,
        result=effect.result,
        error=None
        if error == POSSIBLE_DUPLICATE_MESSAGE
        else error,  # the ledger's own answer is the current one
        remains=describe_remains(effect, error) if may_remain else None,
        hold=effect.hold,
        is_disputed=effect.is_disputed,
        is_contradicted=effect.is_contradicted,
        undone_by=effect.undone_by,
        has_possible_duplicate=effect.has_possible_duplicate,
    )


def _get_step_error(effect: EffectView, reported: StepReport | None) -> str | None:
    """Return the step's error, omitting an undo error that has since been resolved or replaced."""
    if reported and effect.state.is_unresolved and effect.error:
        # The report's text adds context, but is only current if it quotes the ledger's.
        is_current = reported.state is effect.state and effect.error in (reported.error or "")
        return reported.error if is_current else effect.error
    if reported is None or (reported.state.is_unresolved and reported.state is not effect.state):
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
