"""The report of a saga: its outcome, and what became of each step."""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence
from enum import StrEnum

from pydantic import BaseModel, JsonValue
from pydantic_core import to_json

from rescind.contract._models import Grade, Restoration
from rescind.protocol._states import RecordState
from rescind.protocol._step_record import Counts, Record, Waiting, is_clean, is_exact

REPORTED = 30
"""Steps in a report at most (DESIGN 12): it travels in a failure's details."""


_RESULTS = 300_000
"""Bytes of all results in a report at most; beyond them they are left to the ledger."""


def counted(records: Iterable[Record]) -> Counts:
    """How many of the records are of which kind."""
    all_of_them = list(records)
    return Counts(
        steps=len(all_of_them),
        standing=sum(not is_clean(record) for record in all_of_them),
        undone=sum(record.state is RecordState.UNDONE and record.changed for record in all_of_them),
        residue=sum(not is_exact(record) for record in all_of_them),
    )


def worth_listing(records: Sequence[Record], limit: int, *, first: Container[str] = ()) -> list[Record]:
    """At most so many records, in order: these steps first, then what stands or may stand, and then the newest.

    Args:
        records: The records.
        limit: So many at most.
        first: Steps that are listed before any other.
    """
    if len(records) <= limit:
        return list(records)
    by_worth = sorted(
        range(len(records)),
        key=lambda n: (records[n].step not in first, is_clean(records[n]), -n),
    )
    return [records[n] for n in sorted(by_worth[:limit])]


def newest_first(records: Iterable[Record]) -> list[Record]:
    """The records in the order of undoing: last started, first undone."""
    return sorted(records, key=lambda record: record.seq, reverse=True)


class Compensation(StrEnum):
    """What became of a step's undo, in the report."""

    COMPENSATED = "COMPENSATED"
    NOT_NEEDED = "NOT_NEEDED"
    FAILED = "FAILED"


class StepReport(BaseModel):
    """One step in a saga's report."""

    step: str
    tool: str
    summary: str
    state: RecordState
    compensation: Compensation | None = None
    restoration: Restoration | None = None
    changed: bool = True
    recovered_by_lookup: bool = False
    result: JsonValue = None
    error: str | None = None
    waits: Waiting | None = None


def without_large_results(steps: list[StepReport]) -> list[StepReport]:
    """The steps with their results, or without any where these are too large to travel together."""
    if len(to_json([step.result for step in steps])) <= _RESULTS:
        return steps
    return [step.model_copy(update={"result": None}) for step in steps]


_ERROR = 2_000
"""Characters of one step's error in a report."""


class Outcome(StrEnum):
    """What became of a saga.

    `left` is one that failed and is closed, and of which a person has let something stand: never clean.
    """

    RUNNING = "running"
    COMPLETED = "completed"
    UNDONE = "undone"
    CANCELED = "canceled"
    INCOMPLETE = "incomplete"
    LEFT = "left"


class SagaReport(BaseModel):
    """What a saga did and what is left of it; in the failure's details, in the ledger and behind `--json`.

    Attributes:
        saga: Workflow id and first execution run id, joined by '/'.
        outcome: What became of it.
        failed_at: The step that failed, or None.
        error: The original error, in the provider's own words, or None.
        steps: The steps in the order in which they were started; of a long saga at most 30, those first
            that stand or may stand, and then the newest. All of them are in the ledger.
        counts: All steps, also those that are not listed; None in a report that lists them all.
        beside: Activities that the workflow has called in the saga's block, and that have no undo here.
    """

    saga: str
    outcome: Outcome
    failed_at: str | None = None
    error: str | None = None
    steps: list[StepReport] = []
    counts: Counts | None = None
    beside: list[str] = []

    @property
    def left(self) -> list[StepReport]:
        """The steps that stand, or may stand, although the saga has failed."""
        return [step for step in self.steps if step.compensation is Compensation.FAILED]

    @property
    def tally(self) -> Counts:
        """How many steps there are of which kind, listed or not."""
        if self.counts is not None:
            return self.counts
        return Counts(
            steps=len(self.steps),
            standing=len(self.left),
            undone=sum(step.state is RecordState.UNDONE and step.changed for step in self.steps),
            residue=sum(
                step.restoration is not None and step.restoration.grade is Grade.RESIDUE
                for step in self.steps
            ),
        )


def reported(record: Record, *, unwound: bool) -> StepReport:
    """A record as the report shows it."""
    return StepReport(
        step=record.step,
        tool=record.tool,
        summary=record.summary,
        state=record.state,
        compensation=_compensation(record) if unwound else None,
        restoration=record.restoration,
        changed=record.changed,
        recovered_by_lookup=record.recovered,
        result=record.result,
        error=record.error and record.error[:_ERROR],
        waits=record.waits,
    )


def _compensation(record: Record) -> Compensation:
    if not is_clean(record):
        return Compensation.FAILED
    return (
        Compensation.COMPENSATED
        if record.state is RecordState.UNDONE and record.changed
        else Compensation.NOT_NEEDED
    )
