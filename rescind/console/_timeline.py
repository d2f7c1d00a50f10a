"""Turns a saga's journal into a timeline. It reads no requests, results or before-images."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, cast

from rescind._core.contract._stored_texts import is_wait_message
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._views import JournalLine, SagaView
from rescind._core.protocol._operator_input import IdentityMethod
from rescind._core.protocol._states import RecordState
from rescind._operator._find_saga import get_short_name

_EVENT_LABELS = {
    "begin": "started",
    "undo_begin": "undo started",
    "ask": "approval requested",
    "approve": "approved",
    "reject": "rejected",
    "expire": "approval expired",
    "claim": "undo requested",
    "pivot": "pivot: the next call decides the saga's direction",
    "resume": "resumed",
    "limit_undo": "undo window recorded",
    "seal": "all steps finished",
    "promote": "committed",
    "lock": "locks acquired",
    "lock_wait": "waiting for a lock",
    "force_release": "lock released by force",
    "mistrust": "marked in doubt after a restore",
    "repair": "repaired after a failover or a restore",
}
_FAILED_STEP_LABELS = {
    "ask": "failed, and waits for an operator",
    "approve": "another call requested",
    "reject": "given up",
    "expire": "no longer waits",
}
_VERDICT_LABELS = {
    "retry": "retry requested",
    "done": "resolved",
    "waive": "waived",
    "confirm": "confirmed as applied",
    "absent": "declared absent",
    "hold": "hold ended",
    "reopen": "reopened",
}
_SAGA_STATE_LABELS = {"unwinding": "rollback started", "closed": "saga closed"}


@dataclass(frozen=True, slots=True)
class TimelineEntry:
    """One event. `state` is the step's new state, and `identity` says how `who` was established."""

    at: datetime
    label: str
    step: str = ""
    state: str = ""
    detail: str = ""
    who: str = ""
    identity: str = ""


def build_timeline(view: SagaView) -> list[TimelineEntry]:
    """Describe the journal's entries in order, omitting bookkeeping that changed no state."""
    entries: list[TimelineEntry] = []
    for line in view.journal:
        body = cast("dict[str, Any]", line.body)
        saga_label = _SAGA_STATE_LABELS.get(body.get("saga", {}).get("state"))
        if entry := _describe_line(line, body, strip_namespace(view.id)):
            entries.append(entry)
        if saga_label:
            entries.append(TimelineEntry(line.at, saga_label))
    return entries


def format_last_decision(timeline: Sequence[TimelineEntry], step: str | None) -> str:
    """Say who last decided about a step or its saga, and what has last happened to the step since then."""
    entries = [entry for entry in timeline if step is None or entry.step in (step, "")]
    decision = next((entry for entry in reversed(entries) if entry.who), None)
    latest = next((entry for entry in reversed(entries) if entry is decision or entry.step == step), None)
    return ". ".join(
        f"At {entry.at.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC: "
        + " ".join(filter(None, (entry.step, entry.label, entry.who and f"by {entry.who}")))
        for entry in dict.fromkeys((decision, latest))
        if entry
    )


def _describe_line(line: JournalLine, body: dict[str, Any], saga: str) -> TimelineEntry | None:
    effect: dict[str, Any] = body.get("effect", {})
    state: str = effect.get("state", "")
    label = _VERDICT_LABELS.get(body.get("verdict", "")) or _EVENT_LABELS.get(line.event)
    if body.get("has_failed"):
        label = _FAILED_STEP_LABELS.get(line.event)
    if line.event == "undo_begin" and state == "undone":  # a step that changed nothing
        label = None
    if body.get("verdict") == "hold" and "until" in body:
        label = f"held until {datetime.fromisoformat(body['until']).astimezone(UTC):%Y-%m-%d %H:%M} UTC"
    if line.event == "settle" and state == "applied" and "is_completed" in (effect.get("facts") or {}):
        label = "completed by hand in Temporal"
    if line.event == "keep" and "who" in body:
        label = "stopped, with its effects kept"
    if line.event == "keep" and state == "resolved":
        label = "left in place"
    label = label or state.replace("_", " ") or _label_attempt(effect.get("error"))
    if not label:
        return None
    if label == "undone" and effect.get("restoration"):
        label = RecordState.UNDONE.describe(effect["restoration"]["grade"])
    author = _find_author(line.event, body)
    return TimelineEntry(
        at=line.at,
        label=label,
        step=str(body.get("key") or body.get("gate") or "").removeprefix(f"{saga}/"),
        state=state,
        detail=_format_detail(body, author),
        who=author.get("who", ""),
        identity=author.get("identity", IdentityMethod.UNVERIFIED.value) if "who" in author else "",
    )


def _label_attempt(error: str | None) -> str:
    """Return the label of an attempt that left its step's state unchanged, or nothing if it recorded no message."""
    if not error:
        return ""
    return "waiting" if is_wait_message(error) else "attempt failed"


def _find_author(event: str, body: dict[str, Any]) -> dict[str, Any]:
    """Return the fields `who`, `identity` and `note`. An old journal entry has them only in the approval."""
    if "who" in body or event not in ("approve", "reject"):
        return body
    vote: dict[str, Any] = (
        body["approval"]["given"][-1] if event == "approve" else body["approval"]["refused"]
    )
    return vote


def _format_detail(body: dict[str, Any], author: dict[str, Any]) -> str:
    effect: dict[str, Any] = body.get("effect", {})
    restoration: dict[str, Any] = {} if "who" in author else effect.get("restoration") or {}
    lookup: dict[str, Any] = body.get("seen", {})
    parts = (
        body.get("forced"),
        author.get("note") or str(body.get("why", "")).removeprefix(f"{author.get('who')}: "),
        lookup.get("words") and f"lookup: {lookup['words']}",
        restoration.get("detail"),
        effect.get("error"),
        body.get("blocked_by") and f"held by {get_short_name(body['blocked_by'])}",
    )
    return "; ".join(str(part) for part in parts if part)
