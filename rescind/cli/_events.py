"""Formats a saga's journal for the `events` command."""

import json
from collections.abc import Mapping

from pydantic import JsonValue
from rich.box import SIMPLE_HEAD
from rich.table import Table

from rescind.cli._terminal import Text
from rescind.ledger import JournalLine, SagaView
from rescind.ledger._report import inner
from rescind.protocol._formatting import visible

_SHOWN = (
    *("state", "tool", "request", "before", "result", "changed", "attempt", "undo_try", "restoration"),
    *("error", "epoch", "owner", "who", "verdict", "note", "why", "outcome"),
)
"""Journal fields shown in the table. `--json` prints all fields."""


def events_as_json(view: SagaView) -> str:
    """Return the journal entries as JSON."""
    return json.dumps(
        [
            {"n": entry.n, "at": entry.at.isoformat(), "event": entry.event, "body": entry.body}
            for entry in view.journal
        ],
        indent=2,
    )


def events_table(view: SagaView) -> Table:
    """Render the journal with one row per entry."""
    table = Table(box=SIMPLE_HEAD, padding=(0, 1), show_edge=False)
    for name in ("", "UTC", "event", "step"):
        table.add_column(name, no_wrap=True)
    table.add_column("changes", overflow="fold")
    for entry in view.journal:
        table.add_row(
            str(entry.n), f"{entry.at:%m-%d %H:%M:%S}", entry.event, *map(Text, _told(entry, inner(view.id)))
        )
    return table


def _told(entry: JournalLine, saga: str) -> tuple[str, str]:
    """Return the entry's step name and its changes to the effect or saga."""
    body = entry.body if isinstance(entry.body, dict) else {}
    changed = {
        name: value for section in ("saga", "effect") for name, value in _object(body.get(section)).items()
    }
    changes = [f"{name}={_plain(value)}" for name, value in (body | changed).items() if name in _SHOWN]
    return visible(str(body.get("key", "")).removeprefix(f"{saga}/")), ", ".join(changes)


def _object(value: JsonValue) -> Mapping[str, JsonValue]:
    return value if isinstance(value, dict) else {}


def _plain(value: JsonValue) -> str:
    return visible(value if isinstance(value, str) else json.dumps(value, ensure_ascii=False))
