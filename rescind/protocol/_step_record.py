"""The record of one step on a saga's stack, and the report that is made of the stack in the end."""

from __future__ import annotations

from datetime import datetime

from pydantic import BaseModel, ConfigDict, JsonValue

from rescind.contract._models import Grade, Restoration
from rescind.protocol._messages import Reversal
from rescind.protocol._states import GONE, RecordState


class Counts(BaseModel):
    """How many steps there are of which kind, where not all are listed.

    Attributes:
        steps: All of them.
        standing: Those that stand or may stand; a step that changed nothing is none of them.
        undone: Those that had changed something and are undone.
        residue: Those of the undone that have left something.
    """

    model_config = ConfigDict(frozen=True)

    steps: int = 0
    standing: int = 0
    undone: int = 0
    residue: int = 0

    def __add__(self, other: Counts) -> Counts:
        """Both together."""
        return Counts(
            steps=self.steps + other.steps,
            standing=self.standing + other.standing,
            undone=self.undone + other.undone,
            residue=self.residue + other.residue,
        )

    def __sub__(self, other: Counts) -> Counts:
        """What is left of these without those, and never less than none."""
        return Counts(
            steps=max(0, self.steps - other.steps),
            standing=max(0, self.standing - other.standing),
            undone=max(0, self.undone - other.undone),
            residue=max(0, self.residue - other.residue),
        )


class Waiting(BaseModel):
    """A step that can't be undone and waits for people.

    Attributes:
        digest: Of tool, request and key: what is to be approved.
        risk: The tool's risk.
        people: How many different people have to approve it.
        given: Who has, and why.
        until: When it expires, by the workflow's clock; the ledger's decides.
    """

    digest: str
    risk: str
    people: int
    given: list[str] = []
    until: datetime


class Record(BaseModel):
    """One entry of the saga's stack: plain data, so that it can be carried on and rebuilt.

    Attributes:
        step: The step's name and number, unique in the saga: `create_bucket#1`.
        seq: Its place in the order of the saga.
        tool: The tool's name.
        summary: The step in words.
        state: What is known about its effect.
        request: The request as JSON.
        reversal: How it is settled and undone; None when no tool of the worker can.
        result: The result as JSON.
        changed: False for a no-op, which is never undone.
        recovered: True when the lookup, not the call, said that it took effect.
        restoration: How well it was undone.
        error: The last error of the step or of its undo, in the provider's own words.
        started: When the step was pushed.
        ended: When its state last changed.
        running: True while its forward activity or its settling may still change it.
        settlings: How often its settling was scheduled.
        undoings: How often its undo was scheduled.
        is_saga: True for a child saga, which has no effect of its own: its steps have.
        waits: What it waits for people for.
    """

    step: str
    seq: tuple[int, ...]
    tool: str
    summary: str
    state: RecordState = RecordState.INTENDED
    request: JsonValue = None
    reversal: Reversal | None = None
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
    waits: Waiting | None = None

    @property
    def stands(self) -> bool:
        """Whether an effect of its own is known to stand, a no-op included."""
        return self.state is RecordState.APPLIED and not self.is_saga

    @property
    def settled(self) -> bool:
        """Whether it is known that it stands, or that nothing of it does."""
        return self.state is RecordState.APPLIED or self.state in GONE


def is_clean(record: Record) -> bool:
    """Whether nothing of the step stands or may stand."""
    return record.state in GONE or (record.state is RecordState.APPLIED and not record.changed)


def is_exact(record: Record) -> bool:
    """Whether the step left no residue."""
    return record.restoration is None or record.restoration.grade is not Grade.RESIDUE
