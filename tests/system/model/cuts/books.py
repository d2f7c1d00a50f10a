"""Rolls back a ledger's sagas, and compares what their compensations would remove.

No provider runs. A step's entry in the books is the input that the ledger admits for its compensation.
"""

import json
from collections.abc import Iterator
from typing import Any

import psycopg

from rescind._core.ledger._values import decrypt_result
from rescind.ledger import Ledger

ROLL_BACK = """
create function public.roll_back() returns jsonb language plpgsql as $$
declare
    books jsonb := '{}';
    saga_id text;
    e effect;
    answer jsonb;
begin
    -- Each saga is rolled back alone, as if the others stayed as they are and all deadlines had passed.
    for saga_id in select distinct saga from effect where state in ('applied', 'undoing') loop
        begin
            delete from watermark;
            delete from resource_lock where saga <> saga_id and state <> 'released';
            delete from lock_request;
            update saga set state = 'unwinding', epoch = epoch + 1, pivots = null, part = '{}' where id = saga_id;
            update effect set landing = '-infinity', undo_landing = '-infinity' where saga = saga_id;
            for e in select * from effect where saga = saga_id and state in ('applied', 'undoing') order by seq desc
            loop
                answer := undo_begin(saga_id, null, e.key, e.seq, 1, true, '{}');
                books := books || jsonb_build_object(e.key, answer - '{origin,facts,before,reason}'::text[]);
                if answer ->> 'answer' = 'go' then
                    perform undo_finish(saga_id, e.key, (answer ->> 'attempt')::int,
                        case when answer ->> 'conflict' is null then 'undone' else 'conflict' end,
                        '{"grade": "exact"}', null);
                end if;
            end loop;
            raise using errcode = 'CUT00';
        exception when sqlstate 'CUT00' then null;  -- discards the rollback, but keeps the books
        end;
    end loop;
    return books;
end $$
"""

Books = dict[str, dict[str, Any]]


async def read_books(database: psycopg.Connection[Any], ledger: Ledger) -> Books:
    """Return the ledger's answer to the undo of each applied step, and leave the ledger unchanged."""
    [(books,)] = database.execute("select public.roll_back()::text").fetchall()
    return json.loads(await decrypt_result(ledger._codec, books.encode()))


def is_removed(entry: dict[str, Any]) -> bool:
    """Return whether the compensation is called. Without its request, the step goes to an operator."""
    return entry["answer"] == "go" and not entry["conflict"] and entry["request"] is not None


def compare_entries(true: dict[str, Any], found: dict[str, Any]) -> Iterator[str]:
    """Name the differences in one step's undo, except those that only cost a lookup or a question."""
    if is_removed(true) and found["answer"] == "done":
        yield "undo skipped"
    if not is_removed(found):
        return
    if true["answer"] == "done":
        yield "no-op undone"
    elif true.get("conflict"):
        yield "shared effect undone"
    elif is_removed(true):
        # A history lacks the defaults that the worker has added to the request.
        if true["request"] | found["request"] != true["request"]:
            yield "undone with another request"
        if None not in (true["result"], found["result"]) and true["result"] != found["result"]:
            yield "undone with another result"
        if true["version"] != found["version"]:
            yield "undone as another version"
