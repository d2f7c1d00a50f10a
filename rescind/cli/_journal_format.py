"""Formats a saga's journal for the `events` command."""

import json
from collections.abc import Mapping

from pydantic import JsonValue

from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._views import SagaView
from rescind._core.protocol._formatting import escape_control_characters
from rescind.cli._masking import mask_journal
from rescind.cli._terminal import DetailsTable

_DISPLAYED_FIELDS = (
    *("state", "tool", "request", "before", "result", "changed", "attempt", "undo_try", "restoration"),
    *("error", "epoch", "owner", "who", "identity", "verdict", "note", "until", "why", "outcome"),
    *("locked", "blocked_by", "released", "quarantined", "draining", "forced", "pivots", "has_failed"),
    "was_unfinished",
)
"""Journal fields shown in the table. `--json` prints all fields."""


def format_journal_json(view: SagaView) -> str:
    """Return the journal entries as JSON."""
    entries = [
        {"n": entry.n, "at": entry.at.isoformat(), "event": entry.event, "body": body}
        for entry, body in zip(view.journal, mask_journal(view), strict=True)
    ]
    return json.dumps(entries, indent=2)


def render_journal(view: SagaView) -> DetailsTable:
    """Render the journal with one row per entry."""
    table = DetailsTable("", "UTC", "event", "step", "changes")
    for entry, body in zip(view.journal, mask_journal(view), strict=True):
        cells = _format_step_and_changes(_dict_or_empty(body), strip_namespace(view.id))
        table.add_row(str(entry.n), f"{entry.at:%m-%d %H:%M:%S}", entry.event, *cells)
    return table


def _format_step_and_changes(body: Mapping[str, JsonValue], saga: str) -> tuple[str, str]:
    changed = {**_dict_or_empty(body.get("saga")), **_dict_or_empty(body.get("effect"))}
    if "tool" in changed:
        changed["tool"] = format_tool_name(str(changed["tool"]))
    changes = [
        f"{name}={_format_journal_value(value)}"
        for name, value in {**body, **changed}.items()
        if name in _DISPLAYED_FIELDS
    ]
    return escape_control_characters(
        str(body.get("key") or body.get("gate") or "").removeprefix(f"{saga}/")
    ), ", ".join(changes)


def _dict_or_empty(value: JsonValue) -> Mapping[str, JsonValue]:
    return value if isinstance(value, dict) else {}


def _format_journal_value(value: JsonValue) -> str:
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    return escape_control_characters(text)
