"""Predicts the undo of several recorded changes, without changing anything."""

import difflib
import json
from collections.abc import Iterator
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, cast

from pydantic import JsonValue

from rescind import RecordState
from rescind._core.ledger._views import EffectView
from rescind.mcp.declarations._actions import ActionRunner
from rescind.mcp.declarations._comparison import (
    RESTORED_MESSAGE,
    UNSEEN_MESSAGE,
    UNVERIFIED_MESSAGE,
    explain_conflict,
    is_unseen,
)
from rescind.mcp.declarations._expressions import Scope, find_variables
from rescind.mcp.declarations._force import ForcedUndo, plan_forced_undo
from rescind.mcp.declarations._functions import to_canonical_json
from rescind.mcp.declarations._grammar import Read
from rescind.mcp.declarations._models import BeforeImage, Digests, get_resources
from rescind.mcp.declarations._write import DeclaredWrite

MAX_DIFF_CHARS = 4_000
_MAX_COMPARED_LINES = 2_000
"""difflib takes quadratic time."""


class UndoPreviewStatus(StrEnum):
    """What the undo of a change is expected to do."""

    READY = "ready"
    NOTHING = "nothing"
    """The call changed nothing, or the previous state is already back."""
    CONFLICT = "conflict"
    BLOCKED = "blocked"
    """The change is irreversible, in doubt or stuck, or its state cannot be read."""
    DEPENDS = "depends"
    """The state can only be compared after a newer change has been undone."""


@dataclass(frozen=True)
class UndoPreview:
    """The expected undo of one change.

    Attributes:
        status: The expected outcome.
        reason: Why the undo is not simply ready.
        diff: A unified diff from the state that the undo will find to the state before the change. Empty if
            that state cannot be predicted.
        scope: The names of what the change acts on.
        forced: After a conflict, how to restore the earlier state regardless. None if that could lose data.
    """

    status: UndoPreviewStatus
    reason: str | None = None
    diff: str = ""
    scope: tuple[str, ...] = ()
    forced: ForcedUndo | None = None


@dataclass(frozen=True)
class _SimulatedUndo:
    """The resources of a change, and what each of its reads will return once it has been undone."""

    resources: list[str]
    values: dict[str, JsonValue]


class UndoSimulation:
    """Previews changes from the newest to the oldest, assuming that each is undone if it can be."""

    def __init__(self) -> None:
        self._undone: list[_SimulatedUndo] = []

    async def preview(self, write: DeclaredWrite | None, effect: EffectView) -> UndoPreview:
        """Preview the next change."""
        if effect.state in (RecordState.ABSENT, RecordState.UNDONE) or not effect.changed:
            return UndoPreview(UndoPreviewStatus.NOTHING, "the change has no remaining effect")
        if write is None or not write.runner.rule.undo:
            return UndoPreview(UndoPreviewStatus.BLOCKED, f"{effect.tool} has no declared undo")
        if effect.result is None or effect.state is RecordState.STUCK:
            failed = "its undo failed; fix the cause and run `rescind retry`"
            reason = "the outcome of the call is unknown" if effect.result is None else failed
            return UndoPreview(UndoPreviewStatus.BLOCKED, reason)
        try:
            image = BeforeImage.model_validate(effect.before)
            if problem := write.explain_other_version(image):
                return UndoPreview(UndoPreviewStatus.BLOCKED, problem)
            left = cast("dict[str, Any]", effect.result).get("state")
            return await self._compare(write.runner, effect.request, image, left)
        except Exception as error:  # noqa: BLE001  (any failure is part of the preview)
            return UndoPreview(UndoPreviewStatus.BLOCKED, f"the state cannot be read: {error}")

    async def _compare(
        self, runner: ActionRunner, request: JsonValue, image: BeforeImage, left: Digests | None
    ) -> UndoPreview:
        scope = runner.build_scope(request, image.key, image)
        resources = runner.fill_names([*runner.rule.acts_on, *runner.rule.conflicts_on], scope)
        newer = next(
            (undo for undo in reversed(self._undone) if _can_overlap(undo.resources, resources)), None
        )
        state, is_certain = await _predict_state(runner, scope, newer)
        current = runner.digest_state(state)
        diff = _format_diff(runner, state, image.state)
        if not (is_certain or left is None):
            reason = "it can only be checked after a newer change to the same resource has been undone"
            preview = UndoPreview(UndoPreviewStatus.DEPENDS, reason, diff if current == left else "")
        elif conflict := explain_conflict(runner, image, left, current):
            forced = await plan_forced_undo(runner, image, scope, state) if left else None
            return UndoPreview(UndoPreviewStatus.CONFLICT, conflict, diff, tuple(resources), forced)
        elif is_unseen(image, left):
            return UndoPreview(UndoPreviewStatus.READY, UNSEEN_MESSAGE)
        elif current and current == image.digests:
            return UndoPreview(UndoPreviewStatus.NOTHING, RESTORED_MESSAGE)
        else:
            preview = UndoPreview(UndoPreviewStatus.READY, None if current else UNVERIFIED_MESSAGE, diff)
        restored = {**scope, "state": image.state}
        values = {
            _identify_read(runner, read, restored): image.state[name]
            for name, read in runner.state_reads.items()
            if not read.is_computed and runner.is_enabled(read, restored)
        }
        self._undone.append(_SimulatedUndo(resources, values))
        return replace(preview, scope=tuple(resources))


async def _predict_state(
    runner: ActionRunner, scope: Scope, newer: _SimulatedUndo | None
) -> tuple[dict[str, JsonValue], bool]:
    """Return the state after the newer change's undo, and whether that change stored all of it."""
    state: dict[str, JsonValue] = {}
    scope = {**scope, "state": state}
    is_certain = True
    for name, read in runner.state_reads.items():
        if newer and not read.is_computed and runner.is_enabled(read, scope):
            identity = _identify_read(runner, read, scope)
            if identity in newer.values:
                state[name] = newer.values[identity]
                continue
            is_certain = False
        state[name] = await runner.read(read, scope)
    return state, is_certain


def _identify_read(runner: ActionRunner, read: Read, scope: Scope) -> str:
    """Return equal text for reads that return equal values in any state."""
    definition = read.model_dump(exclude={"arguments", "when", "if_changed"})
    uses_call = read.each or find_variables(read.select) - {"value", "text", "vars", "cwd"}
    action = read.arguments if read.each else vars(runner.prepare(read, scope))
    return to_canonical_json([definition, action, scope if uses_call else None])


def share_resources(first: EffectView, second: EffectView) -> bool:
    """Return whether the ledger reports a conflict for the older of two changes while the newer one is applied."""
    return any(
        a[: len(b)] == b[: len(a)] for a in get_resources(first.before) for b in get_resources(second.before)
    )


def _can_overlap(first: list[str], second: list[str]) -> bool:
    """Names are paths, so a directory overlaps its files. A change without names overlaps everything."""
    pairs = ((f"{a.rstrip('/')}/", f"{b.rstrip('/')}/") for a in first for b in second)
    return not first or not second or any(a.startswith(b) or b.startswith(a) for a, b in pairs)


def _format_diff(runner: ActionRunner, current: dict[str, JsonValue], restored: dict[str, JsonValue]) -> str:
    lines: list[str] = []
    for name, read in runner.state_reads.items():
        if not read.local and current[name] != restored[name]:  # a local read gives a digest
            lines += _diff_values(name, current[name], restored[name])
    diff = "\n".join(lines)
    return diff if len(diff) <= MAX_DIFF_CHARS else f"{diff[: MAX_DIFF_CHARS - 20]}\n[diff truncated]"


def _diff_values(label: str, current: JsonValue, restored: JsonValue) -> Iterator[str]:
    old = _split_lines(current)
    new = _split_lines(restored)
    first = next(
        (index for index, (a, b) in enumerate(zip(old, new, strict=False)) if a != b), min(len(old), len(new))
    )
    start = max(0, first - 3) if max(len(old), len(new)) > _MAX_COMPARED_LINES else 0
    end = start + _MAX_COMPARED_LINES
    offset = f", from line {start + 1}" if start else ""
    yield f"--- {label} (now{': absent' if current is None else offset})"
    yield f"+++ {label} (after the undo{': absent' if restored is None else offset})"
    for line in list(difflib.unified_diff(old[start:end], new[start:end]))[2:]:
        yield line.removesuffix("\n")
    if max(len(old), len(new)) > end:
        yield "[later lines not compared]"


def _split_lines(value: JsonValue) -> list[str]:
    if value is None:
        return []
    text = (
        value if isinstance(value, str) else json.dumps(value, indent=1, sort_keys=True, ensure_ascii=False)
    )
    return text.splitlines(keepends=True)
