"""Makes `setval` in a migration transactional. It survives a rollback unless the sequence was rewritten first."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import LiteralString, TypeAlias

from psycopg import sql

from rescind.tools.postgres._introspection import find_relation
from rescind.tools.postgres._transaction import Cursor, fetch_one

SequenceValues: TypeAlias = dict[tuple[str, str], tuple[int, bool]]
"""Maps (schema, name) to (last_value, is_called)."""

_SETVAL_PATTERN = re.compile(r"\bsetval\b", re.IGNORECASE)

_MENTIONED_SEQUENCES_QUERY: LiteralString = """
SELECT DISTINCT n.nspname, c.relname, s.seqincrement
FROM pg_sequence s JOIN pg_class c ON c.oid = s.seqrelid JOIN pg_namespace n ON n.oid = c.relnamespace
LEFT JOIN pg_depend d ON (d.classid, d.objid, d.refclassid) = ('pg_class'::regclass, c.oid, 'pg_class'::regclass)
LEFT JOIN pg_class t ON t.oid = d.refobjid
WHERE pg_has_role(c.relowner, 'USAGE') AND (strpos(%(text)s, c.relname) > 0 OR strpos(%(text)s, t.relname) > 0)
ORDER BY 1, 2
"""
"""Selects the sequences whose name, or whose owning table's name, appears in a script."""


async def make_setval_transactional(cursor: Cursor, text: str) -> SequenceValues:
    """Make the script's `setval` calls roll back with the current transaction or savepoint.

    Until then, `nextval` on these sequences blocks in other sessions.
    """
    if not _SETVAL_PATTERN.search(text):
        return {}
    await cursor.execute(_MENTIONED_SEQUENCES_QUERY, {"text": text})
    sequences = await cursor.fetchall()
    for schema, name, increment in sequences:
        # Even a no-op ALTER moves the sequence to a new file, which a rollback discards.
        change = sql.SQL("ALTER SEQUENCE {} INCREMENT BY {}")
        await cursor.execute(change.format(sql.Identifier(schema, name), sql.Literal(increment)))
    return await read_sequence_values(cursor, [(schema, name) for schema, name, _ in sequences])


async def read_sequence_values(cursor: Cursor, sequences: Iterable[tuple[str, str]]) -> SequenceValues:
    """Return the current values of the sequences that still exist."""
    positions: SequenceValues = {}
    for schema, name in sequences:
        if await find_relation(cursor, schema, name):
            query = sql.SQL("SELECT last_value, is_called FROM {}").format(sql.Identifier(schema, name))
            last, is_called = await fetch_one(cursor, query)
            positions[schema, name] = last, is_called
    return positions
