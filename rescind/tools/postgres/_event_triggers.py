"""Keeps a change's marker from firing the event triggers that the change installs.

The marker is written after the trial, so the undo would take what such a trigger writes for another client's work.
Triggers that were there before still see the marker.
"""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import LiteralString

from psycopg import AsyncCursor, sql
from psycopg.rows import TupleRow

_OWNED_TRIGGERS_QUERY: LiteralString = """
SELECT evtname, evtenabled::text, oid FROM pg_catalog.pg_event_trigger
WHERE evtenabled <> 'D' AND pg_has_role(evtowner, 'USAGE')
"""
_MODES = {"O": sql.SQL("ENABLE"), "R": sql.SQL("ENABLE REPLICA"), "A": sql.SQL("ENABLE ALWAYS")}


async def read_event_triggers(cursor: AsyncCursor[TupleRow]) -> set[TupleRow]:
    """Return the name, mode and OID of each enabled event trigger that the role owns."""
    await cursor.execute(_OWNED_TRIGGERS_QUERY)
    return set(await cursor.fetchall())


@asynccontextmanager
async def suspend_new_event_triggers(
    cursor: AsyncCursor[TupleRow], earlier: set[TupleRow]
) -> AsyncGenerator[None]:
    """Disable the triggers that are not in `earlier` during the block. An error must roll the transaction back."""
    new = await read_event_triggers(cursor) - earlier
    alter = sql.SQL("ALTER EVENT TRIGGER {} {}")
    for name, *_ in new:
        await cursor.execute(alter.format(sql.Identifier(name), sql.SQL("DISABLE")))
    yield
    for name, mode, _ in new:
        await cursor.execute(alter.format(sql.Identifier(name), _MODES[mode]))
