"""Runs a ledger call from any earlier state of one saga, and remembers the answer.

Many states of the model share their ledger rows, so each call runs only once for the same rows.
"""

import json
from dataclasses import dataclass, field
from typing import Any

import psycopg

from tests.rescind.ledger.orders.calls import CallRunner

SAGA, KEY = "namespace/workflow/run", "workflow/run/step#1"
FAR_FUTURE_SECONDS = 86_400
EXPIRED_AT = 1_000_000_000
"""The Unix time to which `expire_deadlines` moves every deadline."""

_SETUP = f"""
create function pg_temp.expire_deadlines() returns jsonb language sql as $$
    update effect set
        landing = least(landing, to_timestamp({EXPIRED_AT})),
        undo_landing = least(undo_landing, to_timestamp({EXPIRED_AT})),
        landings = (select jsonb_object_agg(n, to_timestamp({EXPIRED_AT})) from jsonb_object_keys(landings) as n);
    select '{{}}'::jsonb
$$;

create function pg_temp.describe() returns jsonb language plpgsql as $$
begin
    return (
        select jsonb_build_object(
            'saga', s, 'effect', (select e from effect as e where key = '{KEY}'), 'status', saga_status(s),
            'now', clock_timestamp(),
            'reported_undos', array(
                select body -> 'try' from journal
                where saga = s.id and event = 'undo_finish' and body ->> 'outcome' = 'undone' order by 1))
        from saga as s where id = '{SAGA}');
end $$;
"""
_DEADLINES = ("landing", "undo_landing")
_TIMED_FACTS = ("late_since", "unknown_undo")


@dataclass(eq=False)
class Rows:
    """The saga's row, its step's row, and the tables from which calls start. Equivalent rows are the same object."""

    saga: dict[str, Any] | None = None
    effect: dict[str, Any] | None = None
    tables: list[str] = field(default_factory=list, repr=False)
    status: str = "running"
    answers: dict[str, tuple[dict[str, Any], Rows]] = field(default_factory=dict, repr=False)

    def __post_init__(self) -> None:
        self.saga_state = self.saga["state"] if self.saga else "open"
        self.epoch = self.saga["epoch"] if self.saga else 0
        self.state = self.effect["state"] if self.effect else "absent"


def _describe(read: dict[str, Any]) -> str:
    """Return all that a later call can depend on.

    That excludes messages, the name of the owning run, and times other than whether a deadline has passed. Of the
    journal, only the status and the reported undos matter here.
    """
    saga, effect = read["saga"], dict(read["effect"] or {}, error=None)

    def is_ahead(time: str) -> bool | None:
        return None if time == "-infinity" else time > read["now"]

    if read["effect"]:
        effect |= {name: is_ahead(effect[name]) for name in _DEADLINES}
        effect["landings"] = {n: is_ahead(time) for n, time in (effect["landings"] or {}).items()}
        effect["facts"] = {
            name: name in _TIMED_FACTS or fact for name, fact in (effect["facts"] or {}).items()
        }
    summary = saga["state"], saga["epoch"], saga["part"], saga["owner"] is None
    return json.dumps([summary, effect, read["status"], read["reported_undos"]])


class Database(CallRunner):
    """Keeps one `Rows` for each state of the ledger."""

    def __init__(self, connection: psycopg.Connection) -> None:
        super().__init__(connection, _SETUP)
        self._known: dict[str, Rows] = {}

    @property
    def state_count(self) -> int:
        return len(self._known)

    def run(self, rows: Rows, calls: list[str]) -> None:
        """Run each call from these rows, and add its answer and the resulting rows to `rows.answers`."""
        if not (calls := [call for call in dict.fromkeys(calls) if call not in rows.answers]):
            return
        for call, answered in zip(calls, self.try_calls(rows.tables, calls), strict=True):
            read = answered.get("after")
            rows.answers[call] = answered["answer"], self._intern(read) if read else rows

    def _intern(self, read: dict[str, Any]) -> Rows:
        description = _describe(read)
        if description not in self._known:
            self._known[description] = Rows(read["saga"], read["effect"], read["tables"], read["status"])
        return self._known[description]
