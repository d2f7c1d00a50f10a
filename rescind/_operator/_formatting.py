"""Describes sagas, steps, locks and undo previews as plain text."""

from collections.abc import Collection, Mapping

from rescind._core.contract._models import Grade
from rescind._core.ledger._locks import LockEntry
from rescind._core.ledger._recovery import StalledSaga
from rescind._core.protocol._pivot_advice import format_past_pivot
from rescind._core.protocol._report import Outcome, SagaReport, StepReport
from rescind._core.protocol._states import RecordState, SagaState
from rescind._core.protocol._status import SagaStatus
from rescind._core.recovery._claim_activity import format_duration
from rescind._core.recovery._preview_workflow import SagaUndoPreview, StepUndoPreview
from rescind._operator._find_saga import get_short_name


def format_step_state(step: StepReport) -> str:
    """Format a step's state, with the grade of its undo if that is a limitation."""
    if step.is_disputed:
        return "disputed"
    if step.state is RecordState.RESOLVED and step.restoration:
        return "left in place" if step.restoration.grade is Grade.RESIDUE else "undone manually"
    return step.state.describe(step.restoration.grade if step.restoration else None)


def format_step_note(step: StepReport) -> str:
    """Return the step's pending approval, error or restoration detail, or an empty string."""
    if step.waits:
        received = len(step.waits.given)
        required = step.waits.people
        progress = f" ({received} of {required} approvers)" if required > 1 else ""
        # A step that has ended has failed past the pivot.
        wait = (
            "waits for approval"
            if step.state is RecordState.INTENDED
            else f"{step.error}; waits for an operator"
        )
        return f"{wait}{progress} until {step.waits.until.astimezone():%Y-%m-%d %H:%M}"
    if (
        step.state in (RecordState.UNDONE, RecordState.RESOLVED)
        and step.restoration
        and step.restoration.detail
    ):
        return step.restoration.detail
    if step.hold or (step.error and (step.state is not RecordState.APPLIED or step.has_possible_duplicate)):
        return "; ".join(filter(None, (step.hold.text if step.hold else None, step.error)))
    if step.restoration and step.restoration.detail:
        return step.restoration.detail
    if step.undone_by:
        return f"its effect may be missing: saga {step.undone_by} had undone one with the same ID"
    note = "recovered by lookup" if step.recovered_by_lookup else ""
    if step.is_contradicted:
        note = "confirmed by an operator, but the lookup did not find the effect"
    return note if step.changed else "changed nothing"


def format_headline(report: SagaReport) -> str:
    """Return the status with its limiting grades, and what it means for this saga."""
    status = report.status.describe(report.grades)
    meaning = _explain_status(report)
    # Otherwise "needs a person (residue)" reads as if the residue were the reason.
    if report.status is SagaStatus.NEEDS_A_PERSON and not (report.pivot or waits_before_undo(report)):
        notes = " and ".join(note for grade, note in _GRADE_NOTES.items() if grade in report.grades)
        meaning += f", because a step is unresolved; separately, {notes}" if notes else ""
    if steps := ", ".join(step.step for step in report.steps if step.is_contradicted):
        meaning = "; ".join(filter(None, (meaning, f"the lookup disagreed with the confirmation of {steps}")))
    return f"{status}: {meaning}" if meaning else status


def waits_before_undo(report: SagaReport) -> bool:
    """Return whether the saga needs an operator although it has neither passed a pivot nor left a step unresolved."""
    has_other_need = report.pivot or any(
        step.state.is_unresolved or step.is_disputed for step in report.steps
    )
    return (
        report.status is SagaStatus.NEEDS_A_PERSON
        and report.outcome is Outcome.RUNNING
        and not has_other_need
    )


def _explain_status(report: SagaReport) -> str:
    states = {step.state for step in report.steps if step.changed}
    match report.status:
        case _ if report.pivot:
            is_unfinished = report.status is SagaStatus.STALLED and report.outcome is Outcome.INCOMPLETE
            return f"{'UNFINISHED ' if is_unfinished else ''}{format_past_pivot(report.pivot)}"
        case _ if waits_before_undo(report):
            return "a step has failed, and the saga waits before it rolls back"
        case SagaStatus.DONE if RecordState.UNDONE in states:
            return "committed; some calls on the way failed or were rolled back"
        case SagaStatus.DONE if RecordState.ABSENT in states:
            return "committed; some calls on the way had no effect"
        case SagaStatus.BEING_UNDONE if any(state.is_unresolved for state in states):
            return "some steps will need an operator"
        case SagaStatus.UNDONE:
            return _explain_undone(report, states)
        case _:
            return _STATUS_MEANINGS.get(report.status, "")


_STATUS_MEANINGS: Mapping[SagaStatus, str] = {
    SagaStatus.STALLED: "it makes no progress",
    SagaStatus.DONE: "all steps are applied",
    SagaStatus.NEEDS_A_PERSON: "NOT FULLY UNDONE",
    SagaStatus.PARTLY_UNDONE: "the other steps remain applied",
    SagaStatus.NOT_CLEAN: "some effects remain in place",
}
_GRADE_NOTES = {
    Grade.RESIDUE: "a step left something behind",
    Grade.UNVERIFIED: "an undo could not be checked",
}


def _explain_undone(report: SagaReport, states: Collection[RecordState]) -> str:
    findings = (
        (Grade.RESIDUE in report.grades, "some compensations left something behind"),
        (Grade.UNVERIFIED in report.grades, "some results could not be checked"),
        (RecordState.RESOLVED in states, "an operator undid some steps manually"),
    )
    meaning = "; ".join(text for applies, text in findings if applies) or "all applied steps were rolled back"
    return f"cancelled; {meaning}" if report.outcome is Outcome.CANCELED else meaning


def get_stall_label(stall: StalledSaga) -> str:
    """Return the heading of a stall."""
    return "Unfinished" if stall.kind == "unfinished" else "No progress"


def format_stall(stall: StalledSaga) -> str:
    """Return a stall's problem and action for the terminal."""
    return f"{stall.problem}\n  next action: " + stall.action.replace("\n", "\n    ")


UNDO_CAVEAT = (
    "The preview does not check for every conflict. A step whose undo finds one stays applied, and the other steps "
    "are still undone."
)


def format_undo_heading(preview: SagaUndoPreview) -> str:
    """Say how many of the preview's steps would be undone."""
    undone = len([step for step in preview.steps if not step.left])
    total = len(preview.steps)
    count = "1 step" if undone == total == 1 else f"{undone} steps"
    count = count if undone == total else f"{undone} of {total} steps"
    return f"This undoes {count}, in this order:"


def format_undo_window(step: StepUndoPreview) -> str:
    """Say how long the step can still be undone."""
    if step.left and not step.undo:
        return "never"
    if step.window_left is None:
        return "at any time"
    if step.window_left < 0:
        return f"expired {format_duration(-step.window_left)} ago"
    return f"for {format_duration(step.window_left)} more"


def explain_lock(entry: LockEntry) -> str:
    """Return why the lock is in its state, or an empty string."""
    match entry.state:
        case "waiting":
            return f"for {get_short_name(entry.blocked_by)}" if entry.blocked_by else ""
        case "quarantined":
            return "a step needs an operator"
        case "draining":
            return "an attempt may be in flight"
        case "held" if entry.saga_state is SagaState.SEALED:
            return "available once its workflow completes"
        case "held":
            return "" if entry.saga_state is SagaState.OPEN else "being undone"
