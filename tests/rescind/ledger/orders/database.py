"""Runs a ledger call from any earlier state of one saga, and remembers the answer.

Many states of the model share their ledger rows, so each call runs only once for the same rows.
"""

import json
from dataclasses import dataclass, field
from typing import Any

import psycopg

SAGA, KEY = "namespace/workflow/run", "workflow/run/step#1"
FAR_FUTURE_SECONDS = 86_400
EXPIRED_AT = 1_000_000_000
"""The Unix time to which `expire_deadlines` moves every deadline."""

_SETUP = f"""
-- Rows are loaded in any state. The triggers still check each update.
alter table saga disable trigger birth;
alter table effect disable trigger birth;

create function pg_temp.expire_deadlines() returns jsonb language sql as $$
    update effect set
        landing = least(landing, to_timestamp({EXPIRED_AT})),
        undo_landing = least(undo_landing, to_timestamp({EXPIRED_AT})),
        landings = (select jsonb_object_agg(n, to_timestamp({EXPIRED_AT})) from jsonb_object_keys(landings) as n);
    select '{{}}'::jsonb
$$;

create function pg_temp.read_tables() returns text language plpgsql as $$
begin
    return (select s::text from saga as s where id = '{SAGA}')
        || coalesce((select e::text from effect as e where key = '{KEY}'), '');
end $$;

create function pg_temp.read_rows() returns jsonb language plpgsql as $$
begin
    return (
        select jsonb_build_object(
            'saga', s, 'effect', (select e from effect as e where key = '{KEY}'), 'status', saga_status(s),
            'now', clock_timestamp(),
            'journal', array(select j from journal as j where saga = s.id order by n)::text,
            'reported_undos', array(
                select body -> 'try' from journal
                where saga = s.id and event = 'undo_finish' and body ->> 'outcome' = 'undone' order by 1))
        from saga as s where id = '{SAGA}');
end $$;

-- Each exception rolls its block back, and the variables keep their values.
create function pg_temp.try_calls(saga_row jsonb, effect_row jsonb, entries journal[], calls text[]) returns jsonb
language plpgsql as $$
declare
    call text;
    answer jsonb;
    answers jsonb[];
    loaded text;
begin
    insert into saga select (jsonb_populate_record(null::saga, saga_row)).* where saga_row <> 'null';
    insert into effect select (jsonb_populate_record(null::effect, effect_row)).* where effect_row <> 'null';
    insert into journal select * from unnest(entries);
    loaded := pg_temp.read_tables();
    foreach call in array calls loop
        begin
            execute 'select ' || call into answer;
            answers := answers || jsonb_build_object('answer', answer, 'rows',
                case when pg_temp.read_tables() is distinct from loaded then pg_temp.read_rows() end);
            raise sqlstate 'UNDO0';
        exception
            when sqlstate 'UNDO0' then null;
            when sqlstate 'RS000' then
                answers := answers || jsonb_build_object('answer', jsonb_build_object('raised', sqlstate));
        end;
    end loop;
    raise sqlstate 'UNDO0';
exception when sqlstate 'UNDO0' then
    return to_jsonb(answers);
end $$;
"""
_DEADLINES = ("landing", "undo_landing")
_TIMED_FACTS = ("late_since", "unknown_undo")
_BATCHES_PER_VACUUM = 300


@dataclass(eq=False)
class Rows:
    """The saga's row, its step's row and its journal. Equivalent rows are the same object."""

    saga: dict[str, Any] | None = None
    effect: dict[str, Any] | None = None
    journal: str = "{}"
    status: str = "running"
    answers: dict[str, tuple[dict[str, Any], "Rows"]] = field(default_factory=dict, repr=False)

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


class Database:
    """A ledger in a database that nothing else uses. No call leaves a row behind."""

    def __init__(self, connection: psycopg.Connection) -> None:
        self._connection = connection
        connection.execute(f"set search_path = rescind; set timezone = 'UTC'; {_SETUP}".encode())
        self._known: dict[str, Rows] = {}
        self._batches = self.call_count = 0

    @property
    def state_count(self) -> int:
        return len(self._known)

    def run(self, rows: Rows, calls: list[str]) -> None:
        """Run each call from these rows, and add its answer and the resulting rows to `rows.answers`."""
        if not (calls := [call for call in dict.fromkeys(calls) if call not in rows.answers]):
            return
        values = [json.dumps(rows.saga), json.dumps(rows.effect), rows.journal, calls]
        (answers,) = self._connection.execute("select pg_temp.try_calls(%s, %s, %s, %s)", values).fetchone()
        for call, answered in zip(calls, answers, strict=True):
            read = answered.get("rows")
            rows.answers[call] = answered["answer"], self._intern(read) if read else rows
        self._batches, self.call_count = self._batches + 1, self.call_count + len(calls)
        if self._batches % _BATCHES_PER_VACUUM == 0:  # Dead rows with the same key slow every later call.
            self._connection.execute("vacuum saga, effect, journal, saga_index")

    def _intern(self, read: dict[str, Any]) -> Rows:
        description = _describe(read)
        if description not in self._known:
            self._known[description] = Rows(read["saga"], read["effect"], read["journal"], read["status"])
        return self._known[description]
