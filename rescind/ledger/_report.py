"""Builds a saga's current report from the ledger."""

from pydantic import JsonValue, ValidationError

from rescind.contract._models import Grade, Restoration
from rescind.ledger import EffectView, Ledger, SagaSummary, SagaView
from rescind.protocol._formatting import in_words
from rescind.protocol._report import Compensation, Outcome, SagaReport, StepReport
from rescind.protocol._states import STANDING, RecordState, SagaState

_PEOPLE = (RecordState.STUCK, RecordState.IN_DOUBT)


def inner(saga: str) -> str:
    """Return the `<workflow ID>/<first run ID>` part of a saga's ledger ID."""
    return saga.partition("/")[2]


def workflow_of(saga: str) -> str:
    """Return the workflow ID contained in a saga's ledger ID."""
    return inner(saga).rpartition("/")[0]


_OF_ONE_ID = 1_000


async def of_workflow(ledger: Ledger, namespace_id: str, workflow_id: str) -> list[SagaSummary]:
    """Return the sagas of a workflow ID, newest first."""
    summaries = await ledger.sagas(f"{namespace_id}/{workflow_id}/", _OF_ONE_ID)
    return [saga for saga in summaries if workflow_of(saga.id) == workflow_id]


def is_done(saga: SagaSummary) -> bool:
    """Return True if the saga is sealed or committed and has outstanding effects."""
    return saga.state in (SagaState.SEALED, SagaState.COMMITTED) and saga.standing > 0


def report_of(view: SagaView) -> SagaReport:
    """Combine the report that the workflow last stored with the current state of each effect."""
    stored_report = _told(view.report)
    by_step = {step.step: step for step in stored_report.steps} if stored_report else {}
    failed = view.state in (SagaState.UNWINDING, SagaState.CLOSED)
    key = f"{inner(view.id)}/"
    steps = [_step(effect, effect.key.removeprefix(key), by_step, failed=failed) for effect in view.effects]
    return SagaReport(
        saga=inner(view.id),
        outcome=_outcome(view, stored_report),
        failed_at=stored_report.failed_at if stored_report else None,
        error=stored_report.error if stored_report else None,
        steps=steps,
        beside=stored_report.beside if stored_report else [],
    )


def _outcome(view: SagaView, stored_report: SagaReport | None) -> Outcome:
    match view.state:
        case SagaState.OPEN:
            return Outcome.RUNNING
        case SagaState.SEALED | SagaState.COMMITTED:
            if any(effect.state in _PEOPLE for effect in view.effects):
                return Outcome.INCOMPLETE
            return Outcome.RUNNING if view.part else Outcome.COMPLETED
        case SagaState.CLOSED if any(map(_is_left, view.effects)):
            return Outcome.LEFT
        case SagaState.CLOSED:
            return (
                Outcome.CANCELED
                if stored_report and stored_report.outcome is Outcome.CANCELED
                else Outcome.UNDONE
            )
        case SagaState.UNWINDING:
            return Outcome.INCOMPLETE if stored_report or _only_people(view) else Outcome.RUNNING


def _only_people(view: SagaView) -> bool:
    """Return True if the remaining effects all wait for an operator rather than for an undo."""
    outstanding = [effect.state for effect in view.effects if effect.state in STANDING and effect.changed]
    return any(effect.state in _PEOPLE for effect in view.effects) and set(outstanding) <= {*_PEOPLE}


def _step(
    effect: EffectView, name: str, reported_steps: dict[str, StepReport], *, failed: bool
) -> StepReport:
    reported = reported_steps.get(name)
    return StepReport(
        step=name,
        tool=effect.tool or (reported.tool if reported else ""),
        summary=reported.summary if reported else in_words(effect.tool, effect.request),
        state=effect.state,
        compensation=_compensation(effect) if failed else None,
        restoration=_restoration(effect.restoration),
        changed=effect.changed,
        recovered_by_lookup=effect.found,
        result=effect.result,
        error=_error(effect, reported),
    )


def _error(effect: EffectView, reported: StepReport | None) -> str | None:
    """Return the step's error, omitting an undo error that has since been resolved."""
    if reported is None or (reported.state in _PEOPLE and reported.state is not effect.state):
        return effect.error if effect.state in STANDING else None
    return reported.error or (effect.error if effect.state in STANDING else None)


def _is_left(effect: EffectView) -> bool:
    restoration = _restoration(effect.restoration)
    has_residue = restoration is not None and restoration.grade is Grade.RESIDUE
    return has_residue and effect.state is RecordState.RESOLVED


def _compensation(effect: EffectView) -> Compensation:
    if (effect.state in STANDING and effect.changed) or _is_left(effect):
        return Compensation.FAILED
    undone = effect.state is RecordState.UNDONE and effect.changed
    return Compensation.COMPENSATED if undone else Compensation.NOT_NEEDED


def _told(report: JsonValue) -> SagaReport | None:
    try:
        return SagaReport.model_validate(report)
    except ValidationError:
        return None


def _restoration(stored: JsonValue) -> Restoration | None:
    try:
        return Restoration.model_validate(stored)
    except ValidationError:
        return None
