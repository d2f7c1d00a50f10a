"""Runs ledger calls from any earlier state of one saga, each in a transaction that is rolled back."""

from typing import Any

import psycopg

_SETUP = """
set timezone = 'UTC';

-- Rows are loaded in any state. The triggers still check each update.
alter table saga disable trigger birth;
alter table effect disable trigger birth;

create function pg_temp.read_tables() returns jsonb language plpgsql as $$
begin
    return jsonb_build_object('tables', array[
        array(select t from saga as t)::text, array(select t from effect as t)::text,
        array(select t from journal as t order by n)::text, array(select t from gate as t)::text,
        array(select t from stall as t)::text]);
end $$;

-- A change of the journal or of a request also changes the saga's row.
create function pg_temp.read_marker() returns text language plpgsql as $$
begin
    return concat(
        array(select t from saga as t), array(select t from effect as t order by key), array(select t from stall as t));
end $$;

-- Each exception rolls its block back, and the variables keep their values.
create function pg_temp.try_calls(tables text[], calls text[]) returns jsonb language plpgsql as $$
declare
    call text;
    answer jsonb;
    answers jsonb[] := '{}';
    loaded text;
begin
    insert into saga select * from unnest(tables[1]::saga[]);
    insert into effect select * from unnest(tables[2]::effect[]);
    insert into journal select * from unnest(tables[3]::journal[]);
    insert into gate select * from unnest(tables[4]::gate[]);
    insert into stall select * from unnest(tables[5]::stall[]);
    loaded := pg_temp.read_marker();
    foreach call in array calls loop
        begin
            execute 'select ' || call into answer;
            answers := answers || jsonb_build_object('answer', answer, 'after',
                case when pg_temp.read_marker() <> loaded then pg_temp.describe() || pg_temp.read_tables() end);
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
_BATCHES_PER_VACUUM = 300


class CallRunner:
    """A ledger in a database that nothing else uses. `setup` defines `pg_temp.describe()`, which reads a state."""

    def __init__(self, connection: psycopg.Connection, setup: str) -> None:
        connection.execute((_SETUP + setup).encode())
        self._connection = connection
        self._batches = self.call_count = 0

    def try_calls(self, tables: list[str], calls: list[str]) -> list[dict[str, Any]]:
        """Return the `answer` of each call. If it changed a row, `after` has the description and the new `tables`."""
        self._batches, self.call_count = self._batches + 1, self.call_count + len(calls)
        if self._batches % _BATCHES_PER_VACUUM == 0:  # Dead rows with the same key slow every later call.
            self._connection.execute("vacuum saga, effect, journal, saga_index, gate, stall")
        return self._connection.execute("select pg_temp.try_calls(%s, %s)", [tables, calls]).fetchone()[0]
