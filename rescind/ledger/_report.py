"""A saga's report as the ledger has it now, made of its workflow's last words and of each effect's state."""

from pydantic import JsonValue, ValidationError

from rescind.contract._models import Grade, Restoration
from rescind.ledger import EffectView, Ledger, SagaSummary, SagaView
from rescind.protocol._formatting import in_words
from rescind.protocol._report import Compensation, Outcome, SagaReport, StepReport
from rescind.protocol._states import STANDING, RecordState, SagaState

_PEOPLE = (RecordState.STUCK, RecordState.IN_DOUBT)


def inner(saga: str) -> str:
    """Workflow id and first run id of a saga's id in the ledger, without the namespace."""
    return saga.partition("/")[2]


def workflow_of(saga: str) -> str:
    """The workflow's id of a saga's id in the ledger."""
    return inner(saga).rpartition("/")[0]


_OF_ONE_ID = 1_000
"""Sagas of one workflow id that are looked at, the newest first."""


async def of_workflow(ledger: Ledger, namespace_id: str, workflow_id: str) -> list[SagaSummary]:
    """The sagas of a workflow id, the newest first."""
    found = await ledger.sagas(f"{namespace_id}/{workflow_id}/", _OF_ONE_ID)
    return [saga for saga in found if workflow_of(saga.id) == workflow_id]


def is_done(saga: SagaSummary) -> bool:
    """Whether a saga was committed and anything of it stands."""
    return saga.state in (SagaState.SEALED, SagaState.COMMITTED) and saga.standing > 0


def report_of(view: SagaView) -> SagaReport:
    """The saga's report as the ledger has it now: its workflow's last words, and each effect's state today."""
    told = _told(view.report)
    by_step = {step.step: step for step in told.steps} if told else {}
    failed = view.state in (SagaState.UNWINDING, SagaState.CLOSED)
    key = f"{inner(view.id)}/"
    steps = [_step(effect, effect.key.removeprefix(key), by_step, failed=failed) for effect in view.effects]
    return SagaReport(
        saga=inner(view.id),
        outcome=_outcome(view, told),
        failed_at=told.failed_at if told else None,
        error=told.error if told else None,
        steps=steps,
        beside=told.beside if told else [],
    )


def _outcome(view: SagaView, told: SagaReport | None) -> Outcome:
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
            return Outcome.CANCELED if told and told.outcome is Outcome.CANCELED else Outcome.UNDONE
        case SagaState.UNWINDING:
            return Outcome.INCOMPLETE if told or _only_people(view) else Outcome.RUNNING


def _only_people(view: SagaView) -> bool:
    """Whether what still stands waits for a person, and nothing for its undo."""
    standing = [effect.state for effect in view.effects if effect.state in STANDING and effect.changed]
    return any(effect.state in _PEOPLE for effect in view.effects) and set(standing) <= {*_PEOPLE}


def _step(effect: EffectView, name: str, told: dict[str, StepReport], *, failed: bool) -> StepReport:
    before = told.get(name)
    return StepReport(
        step=name,
        tool=effect.tool or (before.tool if before else ""),
        summary=before.summary if before else in_words(effect.tool, effect.request),
        state=effect.state,
        compensation=_compensation(effect) if failed else None,
        restoration=_restoration(effect.restoration),
        changed=effect.changed,
        recovered_by_lookup=effect.found,
        result=effect.result,
        error=_error(effect, before),
    )


def _error(effect: EffectView, before: StepReport | None) -> str | None:
    """What went wrong with the step; not what once kept it from being undone, when it is undone by now."""
    if before is None or (before.state in _PEOPLE and before.state is not effect.state):
        return effect.error if effect.state in STANDING else None
    return before.error or (effect.error if effect.state in STANDING else None)


def _is_left(effect: EffectView) -> bool:
    """Whether a person has closed it and something of it was left in the world."""
    restoration = _restoration(effect.restoration)
    left = restoration is not None and restoration.grade is Grade.RESIDUE
    return left and effect.state is RecordState.RESOLVED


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


def _restoration(plain: JsonValue) -> Restoration | None:
    try:
        return Restoration.model_validate(plain)
    except ValidationError:
        return None
