"""The record from which a saga can be rebuilt: every line of its journal."""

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
    *(
        "state",
        "tool",
        "request",
        "before",
        "result",
        "changed",
        "attempt",
        "undo_try",
        "restoration",
        "error",
    ),
    *("epoch", "owner", "who", "verdict", "note", "why", "outcome"),
)
"""What of a line people read; `--json` has all of it."""


def events_as_json(view: SagaView) -> str:
    """The lines, each with what it changed."""
    return json.dumps(
        [
            {"n": line.n, "at": line.at.isoformat(), "event": line.event, "body": line.body}
            for line in view.journal
        ],
        indent=2,
    )


def events_table(view: SagaView) -> Table:
    """The lines for a person: when, which statement, of which step, and what it changed."""
    table = Table(box=SIMPLE_HEAD, padding=(0, 1), show_edge=False)
    for name in ("", "UTC", "event", "step"):
        table.add_column(name, no_wrap=True)
    table.add_column("what changed", overflow="fold")
    for line in view.journal:
        table.add_row(
            str(line.n), f"{line.at:%m-%d %H:%M:%S}", line.event, *map(Text, _told(line, inner(view.id)))
        )
    return table


def _told(line: JournalLine, saga: str) -> tuple[str, str]:
    """The step of a line, and what it changed: of the effect, or of the saga itself."""
    body = line.body if isinstance(line.body, dict) else {}
    changed = {name: value for part in ("saga", "effect") for name, value in _object(body.get(part)).items()}
    words = [f"{name}={_plain(value)}" for name, value in (body | changed).items() if name in _SHOWN]
    return visible(str(body.get("key", "")).removeprefix(f"{saga}/")), ", ".join(words)


def _object(value: JsonValue) -> Mapping[str, JsonValue]:
    return value if isinstance(value, dict) else {}


def _plain(value: JsonValue) -> str:
    return visible(value if isinstance(value, str) else json.dumps(value, ensure_ascii=False))
