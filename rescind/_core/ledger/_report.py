"""Finds a workflow's sagas in the ledger, and builds a saga's current report from its rows.

The report has two sources. The ledger's rows are current, and decide each step's state. The report that the workflow
last stored, whose steps are called `reported` here, may be missing or outdated. It adds wording and context.
"""

from typing import Any, cast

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
    reported_steps = {step.step: step for step in stored_report.steps} if stored_report else {}
    outcome = _get_outcome(view, stored_report)
    key_prefix = f"{strip_namespace(view.id)}/"
    steps = [
        _build_step_report(effect, effect.key.removeprefix(key_prefix), reported_steps)
        for effect in view.effects
    ]
    if view.state in _ROLLED_BACK_STATES:
        for effect, step in zip(view.effects, steps, strict=True):
            awaits_undo = effect.state in OUTSTANDING_STATES and not effect.state.is_unresolved
            if awaits_undo and outcome is Outcome.RUNNING:
                continue  # a status would report the undo as failed, although the rollback is still running
            step.compensation = _derive_compensation_status(effect)
    if view.unapproved:
        steps = _add_unapproved_steps(view, steps, reported_steps)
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
    view: SagaView, steps: list[StepReport], reported_steps: dict[str, StepReport]
) -> list[StepReport]:
    """Insert the steps that never started for lack of an approval, and say why. `steps` has one report per effect."""
    by_key = {effect.key: step for effect, step in zip(view.effects, steps, strict=True)}
    positions: dict[str | None, int] = {key: position for position, key in enumerate(by_key)}
    for unapproved in view.unapproved:
        built = _build_unapproved_step(view, unapproved, reported_steps)
        if unapproved.key in by_key:  # a step has an effect row if its own call asked for the approval
            by_key[unapproved.key].error = built.error
        else:
            by_key[unapproved.key] = built
            # The step shares the position of the step that it follows, and the stable sort puts it after that one.
            positions[unapproved.key] = positions.get(unapproved.follows, -1)
    steps = [by_key[key] for key in sorted(by_key, key=positions.__getitem__)]

    # Concurrent steps can reach the ledger in any order, so the workflow's order counts if it is known.
    reported_order = {name: position for position, name in enumerate(reported_steps)}
    if all(step.step in reported_order for step in steps):
        return sorted(steps, key=lambda step: reported_order[step.step])
    return steps


def _build_unapproved_step(
    view: SagaView, unapproved: UnapprovedStep, reported_steps: dict[str, StepReport]
) -> StepReport:
    shown = cast("dict[str, Any]", unapproved.shown)
    name = unapproved.key.removeprefix(f"{strip_namespace(view.id)}/")
    tool = shown.get("tool", "")
    reported = reported_steps.get(name)
    if reported:
        summary = format_tool_name(reported.summary)
    else:
        summary = summarize_stored_step(tool, shown.get("request"), None)
    return StepReport(
        step=name,
        tool=tool,
        summary=summary,
        state=RecordState.ABSENT,
        compensation=CompensationStatus.NOT_NEEDED if view.state in _ROLLED_BACK_STATES else None,
        error=_get_unapproved_error(unapproved, reported),
    )


def _get_unapproved_error(unapproved: UnapprovedStep, reported: StepReport | None) -> str:
    """Return why a step was not started, preferably in the words of the stored report."""
    if reported and reported.error:
        return reported.error
    vote = unapproved.refused
    if vote:
        return f"rejected by {vote.who}: {vote.note}" if vote.note else f"rejected by {vote.who}"
    if unapproved.is_expired:
        return "the approval request has expired"
    return "the step was not started"


def _get_outcome(view: SagaView, stored_report: SagaReport | None) -> Outcome:
    """Translate the status into the coarser outcome, which JSON output and exit codes show."""
    stored_outcome = stored_report.outcome if stored_report else None
    waits_before_undo = view.state is SagaState.OPEN and not view.pivot
    if (view.status is SagaStatus.NEEDS_A_PERSON and not waits_before_undo) or view.has_stopped:
        return Outcome.INCOMPLETE
    if view.status is SagaStatus.NOT_CLEAN:
        return Outcome.LEFT
    if view.state is SagaState.CLOSED:
        return Outcome.CANCELED if stored_outcome is Outcome.CANCELED else Outcome.UNDONE
    if view.state is SagaState.UNWINDING and stored_outcome not in (None, Outcome.COMPLETED):
        # An earlier undo has stored its report, and so has ended without closing the saga.
        return Outcome.INCOMPLETE
    if _counts_as_committed(view) and not view.part:
        return Outcome.COMPLETED
    return Outcome.RUNNING


def _counts_as_committed(view: SagaView) -> bool:
    """Return whether the saga is committed, or is sealed and only waits for its workflow to complete.

    A saga with a key commits on its own, so it is still running while it is sealed. `saga_status` in status.sql has
    the same rule.
    """
    if view.state is SagaState.SEALED:
        return not parse_saga_id(view.id).key
    return view.state is SagaState.COMMITTED


def _build_step_report(effect: EffectView, name: str, reported_steps: dict[str, StepReport]) -> StepReport:
    reported = reported_steps.get(name)
    error = _get_step_error(effect, reported)
    may_remain = effect.state in OUTSTANDING_STATES or _is_resolved_with_residue(effect)
    return StepReport(
        step=name,
        tool=effect.tool or (reported.tool if reported else ""),
        summary=_get_step_summary(effect, reported),
        state=effect.state,
        restoration=_parse_if_valid(Restoration, effect.restoration),
        changed=effect.changed,
        recovered_by_lookup=effect.found,
        result=effect.result,
        # A stored warning may be outdated, so only the ledger's `has_possible_duplicate` reports a duplicate.
        error=None if error == POSSIBLE_DUPLICATE_MESSAGE else error,
        remains=describe_remains(effect, error) if may_remain else None,
        hold=effect.hold,
        is_disputed=effect.is_disputed,
        is_contradicted=effect.is_contradicted,
        undone_by=effect.undone_by,
        has_possible_duplicate=effect.has_possible_duplicate,
    )


def _get_step_summary(effect: EffectView, reported: StepReport | None) -> str:
    """Return the summary from the stored report, unless it is a placeholder and the ledger knows the step's tool."""
    if reported is None or (effect.tool and reported.has_placeholder_summary):
        return summarize_stored_step(effect.tool, effect.request, effect.origin)
    return format_tool_name(reported.summary)  # a stored summary may begin with the tool's stored name


def _get_step_error(effect: EffectView, reported: StepReport | None) -> str | None:
    """Return the step's error, omitting an undo error that has since been resolved or replaced."""
    ledger_error = effect.error if effect.state in OUTSTANDING_STATES else None
    if reported is None:
        return ledger_error
    if effect.state.is_unresolved and effect.error:
        # The report's text adds context, but is only current if it quotes the ledger's.
        is_current = reported.state is effect.state and effect.error in (reported.error or "")
        return reported.error if is_current else effect.error
    if reported.state.is_unresolved and reported.state is not effect.state:
        return ledger_error  # the report describes a problem that the step no longer has
    return reported.error or ledger_error


def _is_resolved_with_residue(effect: EffectView) -> bool:
    """Return whether an operator has closed the step while its effect may remain, as by waiving it."""
    restoration = _parse_if_valid(Restoration, effect.restoration)
    has_residue = restoration is not None and restoration.grade is Grade.RESIDUE
    return has_residue and effect.state is RecordState.RESOLVED


def _derive_compensation_status(effect: EffectView) -> CompensationStatus:
    remains = (effect.state in OUTSTANDING_STATES and effect.changed) or _is_resolved_with_residue(effect)
    return get_step_undo_status(effect.state, changed=effect.changed, remains=remains)


def _parse_if_valid[ModelT: BaseModel](model: type[ModelT], stored: JsonValue) -> ModelT | None:
    try:
        return model.model_validate(stored)
    except ValidationError:
        return None
