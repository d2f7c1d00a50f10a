"""Inputs and results of listing and undoing changes. Field names are stored in workflow histories."""

from collections.abc import Iterable
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Annotated

from pydantic import Field

from rescind._core.contract._models import FrozenModel, Grade
from rescind._core.protocol._activity_spec import ActivitySpec
from rescind._core.protocol._operator_input import OperatorName
from rescind._core.protocol._report import Outcome, Record, SagaReport, StepReport
from rescind._core.protocol._status import SagaStatus

MAX_CHANGES = 100
"""The limit for one page and one undo. It bounds payloads and the calling workflow's history."""

ChangeId = Annotated[str, Field(pattern=r"^[!-.0-~]+$", max_length=255)]
"""Printable ASCII without a slash."""


class HistoryQuery(FrozenModel):
    """Selects changes.

    Attributes:
        prefix: The common start of the saga IDs, without the namespace.
        changes: Only these changes. `since` and `before` are then ignored.
        since: Only changes whose ID sorts after this one.
        before: Only changes whose ID sorts before this one.
        limit: The page size.
    """

    prefix: str = Field(min_length=1)
    changes: tuple[ChangeId, ...] | None = None
    since: ChangeId | None = None
    before: ChangeId | None = None
    limit: int = Field(default=20, ge=1, le=MAX_CHANGES)


class Change(FrozenModel):
    """A saga that has at least one step.

    Attributes:
        id: The saga ID after the prefix, up to the next slash.
        started: When the ledger recorded the first step.
        report: The current report, as in `rescind show` but without results and with at most 30 steps.
        tools: The tools of the outstanding steps, including unlisted ones.
        min_version: The saga's minimum ledger version, which selects the undo workflow's task queue.
    """

    id: str
    started: datetime
    report: SagaReport
    tools: list[str] = Field(default=[])
    min_version: int = 0

    @property
    def state(self) -> str:
        """`applied`, `no effect`, `undone`, `partly undone`, `in progress` or `needs an operator`.

        These strings are part of the released interface, so they stay although the other views use `report.status`.
        """
        report = self.report
        if report.outcome is not Outcome.COMPLETED:
            return _STATES[report.outcome]
        if report.status in (SagaStatus.PARTLY_UNDONE, SagaStatus.UNDONE):
            return report.status.label
        if self.tools:
            return "applied"
        return "undone" if report.tally.undone else "no effect"


_STATES = {
    Outcome.RUNNING: "in progress",
    Outcome.UNDONE: "undone",
    Outcome.CANCELED: "undone",
    Outcome.INCOMPLETE: "needs an operator",
    Outcome.LEFT: "partly undone",
}
"""`Change.state` for each outcome other than `COMPLETED`."""


class ChangePage(FrozenModel):
    """Changes, newest first. If `has_more` is set, pass the last ID as `before` for the next page."""

    changes: list[Change]
    has_more: bool = False


LIST_CHANGES_ACTIVITY = ActivitySpec(
    "rescind.list_changes", HistoryQuery, ChangePage, wait_for_cancellation=False
)


class UndoTarget(FrozenModel):
    """A saga and its minimum ledger version."""

    saga: str
    min_version: int


FIND_UNDO_OBSTACLE_ACTIVITY = ActivitySpec(
    "rescind.find_undo_obstacle",
    UndoTarget,
    str,
    start_to_close=timedelta(seconds=30),
    wait_for_cancellation=False,
)


class UndoChangesInput(FrozenModel):
    """The changes to undo: those in `changes`, or else all after `since`.

    Attributes:
        prefix: The common start of the saga IDs, without the namespace.
        changes: Change IDs, in any order.
        since: A change ID, or any marker that sorts among them. That change itself is kept.
        dry_run: Only check whether each change could be undone.
        keep: Tools whose steps must not be undone. A change that has such a step is rejected.
        who: The requester, for the journal.
        why: The reason, for the journal.
    """

    prefix: str = Field(min_length=1)
    changes: tuple[ChangeId, ...] = Field(default=(), max_length=MAX_CHANGES)
    since: ChangeId | None = None
    dry_run: bool = False
    keep: tuple[str, ...] = ()
    who: OperatorName
    why: str


class UndoStatus(StrEnum):
    """What happened to one change."""

    UNDONE = "undone"
    ALREADY_UNDONE = "already_undone"
    """It was undone earlier, or never had an effect."""
    READY = "ready"
    """A dry run found no obstacle."""
    CONFLICT = "conflict"
    """Later work would be lost. Nothing was changed."""
    REJECTED = "rejected"
    """It is unknown, irreversible or unfinished, or only an operator may undo it. Nothing was changed."""
    INCOMPLETE = "incomplete"
    """The undo began, but an effect may remain."""
    SKIPPED = "skipped"
    """The undo stopped at another change. Nothing was changed."""


class ChangeUndo(FrozenModel):
    """The result for one change.

    Attributes:
        id: The change ID.
        status: What happened.
        detail: The reason for a status other than `undone` and `ready`.
        steps: Summaries of the steps that were or would be undone, in undo order.
        residue: What the compensations left behind, such as a fee.
        untracked: Calls of the change that have no undo, and whose effects remain.
        unverified: The compensations whose result was not checked. In a dry run, the steps that no lookup checked.
    """

    id: str
    status: UndoStatus
    detail: str | None = None
    steps: list[str] = Field(default=[])
    residue: list[str] = Field(default=[])
    untracked: list[str] = Field(default=[])
    unverified: list[str] = Field(default=[])

    @property
    def is_blocked(self) -> bool:
        """Whether the change remains although it was selected."""
        return self.status not in (UndoStatus.UNDONE, UndoStatus.ALREADY_UNDONE, UndoStatus.READY)


class UndoChangesResult(FrozenModel):
    """The result for each selected change, newest first."""

    changes: list[ChangeUndo]


def describe_graded_steps(steps: Iterable[StepReport | Record], grade: Grade) -> list[str]:
    """Describe the steps with this restoration grade: what was left behind, or what was not checked."""
    return [
        f"{step.summary}: {step.restoration.detail or grade.value}"
        for step in steps
        if step.restoration and step.restoration.grade is grade
    ]
