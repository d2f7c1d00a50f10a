"""The saga report: the overall outcome and the status of each step."""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence
from enum import StrEnum

from pydantic import BaseModel, JsonValue
from pydantic_core import to_json

from rescind.contract._models import Grade, Restoration
from rescind.protocol._states import OUTSTANDING_STATES, RecordState
from rescind.protocol._step_record import (
    PendingApproval,
    Record,
    StepCounts,
    has_no_outstanding_effect,
    has_no_residue,
)

MAX_REPORT_STEPS = 30
"""Reports are sent in failure details, so their size is bounded."""

_MAX_REPORT_RESULT_BYTES = 300_000


def count_by_status(records: Iterable[Record]) -> StepCounts:
    """Count the records by status."""
    steps = list(records)
    return StepCounts(
        steps=len(steps),
        standing=sum(not has_no_outstanding_effect(record) for record in steps),
        undone=sum(record.state is RecordState.UNDONE and record.changed for record in steps),
        residue=sum(not has_no_residue(record) for record in steps),
    )


def select_report_steps(records: Sequence[Record], limit: int, *, first: Container[str] = ()) -> list[Record]:
    """Select up to `limit` records in their original order, preferring `first`, then outstanding, then newest."""
    if len(records) <= limit:
        return list(records)
    by_priority = sorted(
        range(len(records)),
        key=lambda n: (records[n].step not in first, has_no_outstanding_effect(records[n]), -n),
    )
    return [records[n] for n in sorted(by_priority[:limit])]


def sort_newest_first(records: Iterable[Record]) -> list[Record]:
    """Return the records in undo order: last started, first undone."""
    return sorted(records, key=lambda record: record.seq, reverse=True)


class CompensationStatus(StrEnum):
    """The status of a step's undo in a report."""

    COMPENSATED = "COMPENSATED"
    NOT_NEEDED = "NOT_NEEDED"
    FAILED = "FAILED"


class StepReport(BaseModel):
    """One step in a saga's report."""

    step: str
    tool: str
    summary: str
    state: RecordState
    compensation: CompensationStatus | None = None
    restoration: Restoration | None = None
    changed: bool = True
    recovered_by_lookup: bool = False
    result: JsonValue = None
    error: str | None = None
    waits: PendingApproval | None = None


def drop_oversized_results(steps: list[StepReport]) -> list[StepReport]:
    """Drop all results if together they are too large for a report. They remain in the ledger."""
    if len(to_json([step.result for step in steps])) <= _MAX_REPORT_RESULT_BYTES:
        return steps
    return [step.model_copy(update={"result": None}) for step in steps]


_MAX_STEP_ERROR_CHARS = 2_000


class Outcome(StrEnum):
    """The outcome of a saga. `LEFT` means that it failed and closed, but an operator left an effect in place."""

    RUNNING = "running"
    COMPLETED = "completed"
    UNDONE = "undone"
    CANCELED = "canceled"
    INCOMPLETE = "incomplete"
    LEFT = "left"


class SagaReport(BaseModel):
    """A saga's outcome and steps, as found in failure details, in the ledger and in `--json` output.

    Attributes:
        saga: The saga ID, `workflow_id/first_execution_run_id`.
        outcome: The overall outcome.
        failed_at: The step that failed, or None.
        error: The original error message, or None.
        steps: Up to 30 steps in start order, preferring outstanding steps, then the newest. The ledger has them all.
        counts: Totals that include unlisted steps, or None if all steps are listed.
        beside: Untracked calls: activities and child workflows that ran in the saga block without an undo.
    """

    saga: str
    outcome: Outcome
    failed_at: str | None = None
    error: str | None = None
    steps: list[StepReport] = []
    counts: StepCounts | None = None
    beside: list[str] = []

    @property
    def left(self) -> list[StepReport]:
        """The listed steps that could not be undone."""
        return [step for step in self.steps if step.compensation is CompensationStatus.FAILED]

    @property
    def tally(self) -> StepCounts:
        """The step counts by status, including unlisted steps."""
        if self.counts is not None:
            return self.counts
        grades = [step.restoration.grade for step in self.steps if step.restoration is not None]
        return StepCounts(
            steps=len(self.steps),
            standing=len(self.left),
            undone=sum(step.state is RecordState.UNDONE and step.changed for step in self.steps),
            residue=grades.count(Grade.RESIDUE),
        )


def to_step_report(record: Record, *, unwound: bool) -> StepReport:
    """Convert a step record to its report entry."""
    remains = not has_no_outstanding_effect(record)
    compensation = get_step_undo_status(record.state, changed=record.changed, remains=remains)
    return StepReport(
        step=record.step,
        tool=record.tool,
        summary=record.summary,
        state=record.state,
        compensation=compensation if unwound else None,
        restoration=record.restoration,
        changed=record.changed,
        recovered_by_lookup=record.recovered,
        result=record.result,
        error=record.error and record.error[:_MAX_STEP_ERROR_CHARS],
        waits=record.waits,
    )


def with_undo_status(step: StepReport) -> StepReport:
    """Return a step of a failed saga with the status that follows from its last known state."""
    is_outstanding = step.state in OUTSTANDING_STATES and step.changed
    remains = is_outstanding or step.compensation is CompensationStatus.FAILED
    status = get_step_undo_status(step.state, changed=step.changed, remains=remains)
    return step.model_copy(update={"compensation": status})


def get_step_undo_status(state: RecordState, *, changed: bool, remains: bool) -> CompensationStatus:
    """Return a step's status after an unwind. `remains` means that its effect is, or may be, still in place."""
    if remains:
        return CompensationStatus.FAILED
    was_undone = state is RecordState.UNDONE and changed
    return CompensationStatus.COMPENSATED if was_undone else CompensationStatus.NOT_NEEDED
