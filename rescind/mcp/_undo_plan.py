"""Decides which of the selected changes an undo attempts. The dry run and the undo share this plan."""

from collections.abc import Sequence
from dataclasses import dataclass

from rescind.history import UndoStatus
from rescind.mcp._resources import Resource, has_overlap, list_paths, parse_paths
from rescind.mcp._responses import JsonObject
from rescind.mcp._workflows import Inspection

DEPENDS = "depends"
ATTEMPTED_STATUSES = (UndoStatus.READY, DEPENDS)
_PASSING_STATUSES = (*ATTEMPTED_STATUSES, UndoStatus.UNDONE, UndoStatus.ALREADY_UNDONE)
_MAX_LISTED_PATHS = 10


@dataclass
class PlannedUndo:
    """One selected change.

    Attributes:
        id: The change ID.
        upstream: Its server.
        saga: Its ledger ID.
        resources: What it has changed.
        newer_saga: The ledger ID of a saga that has used one of those since.
        result: What its undo is expected to do, and later what it did.
        batch: Equal for changes that were inspected together, so that the older one's check allowed for this undo.
    """

    id: str
    upstream: str
    saga: str
    resources: list[Resource]
    newer_saga: str | None
    result: Inspection
    batch: object = None

    @property
    def is_kept(self) -> bool:
        """Whether the change remains although it was selected."""
        return self.result.status not in _PASSING_STATUSES

    def set_status(self, status: str, detail: str | None) -> None:
        """Replace the expectation, whose diff then no longer holds."""
        self.result = Inspection(call=self.result.call, status=status, detail=detail, saved=self.result.saved)

    def skip_if_dependent(self, kept: Sequence[PlannedUndo]) -> bool:
        """Skip the change if a newer one to the same resource is kept, and return whether it was skipped."""
        for newer in kept:
            if newer.saga == self.newer_saga or has_overlap(newer.resources, self.resources):
                self.set_status(
                    UndoStatus.SKIPPED, f"change {newer.id} used the same resource later, and is kept"
                )
                return True
        return False

    def describe(self, *, with_diff: bool) -> JsonObject:
        """Return the change's entry in the result."""
        result = self.result
        optional = {
            "detail": result.detail or (result.unverified and f"unverified: {result.unverified[0]}"),
            "paths": self.is_kept and list_paths(self.resources)[:_MAX_LISTED_PATHS],
            "residue": result.residue,
            "unverified": result.unverified,
            "saved": result.saved,
            "diff": with_diff and result.diff,
        }
        entry = {"id": self.id, "server": self.upstream, "call": result.call, "status": str(result.status)}
        return entry | {name: value for name, value in optional.items() if value}


def complete_plan(steps: Sequence[PlannedUndo], others: dict[str, list[Resource]], *, force: bool) -> None:
    """Correct each server's expectations for what happens to the newer changes, on any server.

    Args:
        steps: The selected changes, newest first.
        others: The resources of the outstanding changes that are not selected.
        force: Plan to overwrite later edits if they can be saved.
    """
    sagas = {step.saga for step in steps}
    kept = list[PlannedUndo]()
    attempted = list[PlannedUndo]()
    for step in steps:
        is_open = step.result.status in (*ATTEMPTED_STATUSES, UndoStatus.CONFLICT)
        if is_open and not step.skip_if_dependent(kept):
            newer = [
                name for name, used in others.items() if name > step.id and has_overlap(used, step.resources)
            ]
            if newer or (step.newer_saga and step.newer_saga not in sagas):
                name = max(newer) if newer else _get_change_id(step.newer_saga or "")
                step.set_status(
                    UndoStatus.CONFLICT, f"change {name} used the same resource later; undo it first"
                )
            elif step.result.status == UndoStatus.CONFLICT:
                _review_conflict(step, attempted, force=force)
        if step.is_kept:
            kept.append(step)
        elif step.result.status in ATTEMPTED_STATUSES:
            attempted.append(step)


def _review_conflict(step: PlannedUndo, attempted: Sequence[PlannedUndo], *, force: bool) -> None:
    if any(_may_explain_conflict(newer, step) for newer in attempted):
        step.set_status(DEPENDS, "it can only be checked after a newer change has been undone")
    elif force and step.result.can_force:
        step.result.status = UndoStatus.READY
        step.result.detail = f"forced, after saving the current state: {step.result.detail}"
    else:
        if force:
            step.result.detail = f"{step.result.detail}. Forcing it could lose data"
        return
    step.batch = None  # the server took it for a change that stays


def _may_explain_conflict(newer: PlannedUndo, step: PlannedUndo) -> bool:
    """Return whether the check of `step` may have seen a newer change without allowing for its undo."""
    scope = step.result.scope
    if scope is None:
        return newer.upstream == step.upstream
    return newer.batch != step.batch and has_overlap(newer.resources, [*step.resources, *parse_paths(scope)])


def _get_change_id(ledger_id: str) -> str:
    """Return the change ID of `NAMESPACE/mcp/UPSTREAM/CHANGE/RUN`, or the saga ID of any other saga."""
    saga = ledger_id.partition("/")[2]
    return saga.split("/")[2] if saga.startswith("mcp/") else saga
