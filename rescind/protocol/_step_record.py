"""The workflow-side record of a step."""

from __future__ import annotations

from datetime import datetime

from pydantic import BaseModel, JsonValue

from rescind.contract._models import FrozenModel, Grade, Restoration
from rescind.protocol._payloads import UndoSpec
from rescind.protocol._states import CLEARED_STATES, RecordState
from rescind.protocol._undo_order import UndoOrder


class StepCounts(FrozenModel):
    """Step counts by status.

    Attributes:
        steps: All steps.
        standing: Outstanding steps: those that are, or may be, applied. Excludes no-ops.
        undone: Undone steps, excluding no-ops.
        residue: Undone steps whose compensation left part of the effect behind.
    """

    steps: int = 0
    standing: int = 0
    undone: int = 0
    residue: int = 0

    def __add__(self, other: StepCounts) -> StepCounts:
        """Add the counts field by field."""
        return StepCounts(
            steps=self.steps + other.steps,
            standing=self.standing + other.standing,
            undone=self.undone + other.undone,
            residue=self.residue + other.residue,
        )

    def __sub__(self, other: StepCounts) -> StepCounts:
        """Subtract the counts field by field, stopping at zero."""
        return StepCounts(
            steps=max(0, self.steps - other.steps),
            standing=max(0, self.standing - other.standing),
            undone=max(0, self.undone - other.undone),
            residue=max(0, self.residue - other.residue),
        )


class PendingApproval(BaseModel):
    """A step's pending approval request.

    Attributes:
        digest: The hash of the tool, request and key to approve.
        risk: The tool's risk.
        people: The number of distinct approvers required.
        given: The approvers so far, with their notes.
        until: The expiry in workflow time. The ledger's clock is authoritative.
    """

    digest: str
    risk: str
    people: int
    given: list[str] = []
    until: datetime


class Record(BaseModel):
    """The serializable state of one step.

    Attributes:
        step: The step name and number, unique in the saga: `create_bucket#1`.
        seq: The position in the saga's step order.
        tool: The tool name.
        summary: A one-line description.
        state: The last known state of the effect.
        request: The request as JSON.
        reversal: How to settle and undo the step, or None if the worker does not have its tool.
        result: The result as JSON.
        changed: False for a no-op, which is never undone.
        recovered: True if the result came from the lookup.
        restoration: The result of the compensation.
        error: The last error message of the step or its undo.
        started: When the record was created.
        ended: When the state last changed.
        running: True while a forward or settle activity may still change the record.
        settlings: The number of settle activities scheduled.
        undoings: The number of compensation activities scheduled.
        is_saga: True for a child saga, whose effects belong to its own steps.
        waits: The pending approval request, if any.
        undo_order: The step's dependencies, once a rollback has read them from the ledger.
    """

    step: str
    seq: tuple[int, ...]
    tool: str
    summary: str
    state: RecordState = RecordState.INTENDED
    request: JsonValue = None
    reversal: UndoSpec | None = None
    result: JsonValue = None
    changed: bool = True
    recovered: bool = False
    restoration: Restoration | None = None
    error: str | None = None
    started: datetime | None = None
    ended: datetime | None = None
    running: bool = False
    settlings: int = 0
    undoings: int = 0
    is_saga: bool = False
    waits: PendingApproval | None = None
    undo_order: UndoOrder | None = None

    @property
    def stands(self) -> bool:
        """Whether the step is applied. True for a no-op, False for a child saga."""
        return self.state is RecordState.APPLIED and not self.is_saga

    @property
    def settled(self) -> bool:
        """Whether the step is known to be applied, absent, undone or resolved."""
        return self.state is RecordState.APPLIED or self.state in CLEARED_STATES


def has_no_outstanding_effect(record: Record) -> bool:
    """Return whether the step leaves nothing to undo."""
    return record.state in CLEARED_STATES or (record.state is RecordState.APPLIED and not record.changed)


def has_no_residue(record: Record) -> bool:
    """Return True unless the compensation reported residue."""
    return record.restoration is None or record.restoration.grade is not Grade.RESIDUE
