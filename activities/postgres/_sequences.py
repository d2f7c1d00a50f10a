"""Sequences that a migration sets: `setval` stays when its transaction is taken back, unless that has remade them."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import LiteralString, TypeAlias

from psycopg import sql

from activities.postgres._introspection import kind_and_oid
from activities.postgres._transaction import Cursor, one

Values: TypeAlias = dict[tuple[str, str], tuple[int, bool]]
"""The last value of each sequence, by its schema and name, and whether it was given out."""

_SETS = re.compile(r"\bsetval\b", re.IGNORECASE)

_NAMED: LiteralString = """
SELECT DISTINCT n.nspname, c.relname, s.seqincrement
FROM pg_sequence s JOIN pg_class c ON c.oid = s.seqrelid JOIN pg_namespace n ON n.oid = c.relnamespace
LEFT JOIN pg_depend d ON (d.classid, d.objid, d.refclassid) = ('pg_class'::regclass, c.oid, 'pg_class'::regclass)
LEFT JOIN pg_class t ON t.oid = d.refobjid
WHERE pg_has_role(c.relowner, 'USAGE') AND (strpos(%(text)s, c.relname) > 0 OR strpos(%(text)s, t.relname) > 0)
ORDER BY 1, 2
"""
"""Sequences whose own name, or whose table's, is in a text."""


async def hold_sequences(cursor: Cursor, text: str) -> Values:
    """Let what `setval` does in this text be taken back with the transaction, or to the savepoint, that it is run in.

    Until then nobody else gets a number of these sequences.
    """
    if not _SETS.search(text):
        return {}
    await cursor.execute(_NAMED, {"text": text})
    sequences = await cursor.fetchall()
    for schema, name, step in sequences:
        # Any such change lets PostgreSQL go on in a new file, which goes when the change does.
        change = sql.SQL("ALTER SEQUENCE {} INCREMENT BY {}")
        await cursor.execute(change.format(sql.Identifier(schema, name), sql.Literal(step)))
    return await values(cursor, [(schema, name) for schema, name, _ in sequences])


async def values(cursor: Cursor, sequences: Iterable[tuple[str, str]]) -> Values:
    """What those of the sequences are at that are still there."""
    found: Values = {}
    for schema, name in sequences:
        if await kind_and_oid(cursor, schema, name):
            query = sql.SQL("SELECT last_value, is_called FROM {}").format(sql.Identifier(schema, name))
            last, given = await one(cursor, query)
            found[schema, name] = last, given
    return found
