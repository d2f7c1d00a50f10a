"""What a transaction has written so far, by PostgreSQL's own count, and what of that `down` does not take back."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import LiteralString

from psycopg import sql

from activities.postgres._introspection import changed_here, named_in_full
from activities.postgres._transaction import Cursor, one

# The size of a table that somebody else locks is only told when he is done; it counts as one that holds something.
_TABLES: LiteralString = """
WITH busy AS (
  SELECT relation FROM pg_locks
  WHERE locktype = 'relation' AND mode = 'AccessExclusiveLock' AND pid <> pg_backend_pid()
)
SELECT c.oid::bigint, n.nspname, c.relname, c.oid::regclass::text,
  CASE WHEN c.oid IN (TABLE busy) THEN true ELSE pg_relation_size(c.oid) > 0 END,
  pg_relation_filenode(c.oid)::bigint,
  (SELECT coalesce(json_object_agg(attnum, format_type(atttypid, atttypmod)), '{}')
   FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped),
  coalesce(s.n_tup_ins, 0), coalesce(s.n_tup_upd, 0), coalesce(s.n_tup_del, 0)
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
LEFT JOIN pg_stat_xact_user_tables s ON s.relid = c.oid
WHERE c.relkind = 'r' AND n.nspname !~ '^pg_' AND n.nspname NOT IN ('information_schema', 'rescind_marks')
"""

_CATALOGUES: LiteralString = """
SELECT relname, n_tup_ins, n_tup_upd, n_tup_del FROM pg_stat_xact_sys_tables
WHERE schemaname = 'pg_catalog' AND relname <> ALL (%s)
"""

_ELSEWHERE = [
    *(
        "pg_class",
        "pg_attribute",
        "pg_attrdef",
        "pg_constraint",
        "pg_index",
        "pg_inherits",
        "pg_partitioned_table",
    ),
    *("pg_trigger", "pg_rewrite", "pg_policy", "pg_sequence", "pg_type", "pg_enum", "pg_range", "pg_proc"),
    *("pg_aggregate", "pg_namespace", "pg_extension"),
    *("pg_depend", "pg_shdepend", "pg_statistic", "pg_statistic_ext_data", "pg_init_privs"),
]
"""Catalogues of definitions that are compared one by one, and those that PostgreSQL keeps for the others."""


_NOTHING = (0, 0, 0)


@dataclass(frozen=True, slots=True)
class Table:
    """A table, and how many of its rows the transaction has written.

    Attributes:
        schema: Its schema.
        name: Its name.
        shown: Both, as people write them.
        holds: Whether it holds a row that was there before the transaction.
        file: Where PostgreSQL keeps it; another one once it was emptied, or written anew as a whole.
        columns: The types of its columns, by their numbers.
        inserted: How many rows were inserted.
        updated: How many were updated.
        deleted: How many were deleted.
    """

    schema: str
    name: str
    shown: str
    holds: bool
    file: int | None
    columns: dict[str, str]
    inserted: int
    updated: int
    deleted: int


@dataclass(frozen=True, slots=True)
class Written:
    """What a transaction has written: in tables by their oids, and in catalogues that are not compared otherwise.

    Attributes:
        changed: The tables that it may have made, changed, emptied or dropped; others do so meanwhile, too.
    """

    changed: set[int]
    tables: dict[int, Table]
    catalogues: dict[str, tuple[int, int, int]]


async def written(cursor: Cursor, since: Written | None = None) -> Written:
    """What was written until now; `since` is the same of an earlier moment of the transaction."""
    async with named_in_full(cursor):
        await cursor.execute(_TABLES)
        tables = {row[0]: Table(*row[1:]) for row in await cursor.fetchall()}
        await cursor.execute(_CATALOGUES, (_ELSEWHERE,))
        catalogues = {name: (made, changed, gone) for name, made, changed, gone in await cursor.fetchall()}
    for oid, then in (since.tables if since else {}).items():
        now = tables.get(oid)
        if now and now.file != then.file and now.holds and await _has_only_new_rows(cursor, now):
            tables[oid] = replace(now, holds=False)
    return Written(await changed_here(cursor), tables, catalogues)


async def _has_only_new_rows(cursor: Cursor, table: Table) -> bool:
    """Whether a table was emptied and filled again: it has no more rows than were inserted."""
    count = sql.SQL("SELECT count(*) FROM (SELECT FROM {} LIMIT {}) AS first").format(
        sql.Identifier(table.schema, table.name), sql.Literal(table.inserted + 1)
    )
    return bool((await one(cursor, count))[0] <= table.inserted)


def lost(before: Written, up: Written, down: Written) -> list[str]:
    """What of the data that was there is gone, in words.

    Args:
        before: What the transaction had written before `up`.
        up: The same after it.
        down: The same after `down`.
    """
    found = ((was.shown, _lost_of(oid, was, up, down)) for oid, was in before.tables.items() if was.holds)
    return [f"{what} of {table}" for table, what in found if what]


def _lost_of(oid: int, was: Table, up: Written, down: Written) -> str | None:
    now, back = up.tables.get(oid), down.tables.get(oid)
    if now is None or back is None or not (now.holds and back.holds):
        is_own = oid in up.changed | down.changed  # else somebody else has dropped or emptied it meanwhile
        return "the rows" if is_own and not _came_back(was, now, back, down) else None
    again = back.inserted - now.inserted
    rows = max(0, now.deleted - again) + max(0, back.deleted - now.deleted - now.inserted)
    if rows:
        return f"{rows} rows"
    if again or back.updated > now.updated:
        return None  # `down` writes values, and nobody can tell whether they are the old ones
    if was.columns.keys() - now.columns.keys():
        return "the values of a column"
    return "values" if now.updated and not now.columns.keys() - was.columns.keys() else None


def _came_back(was: Table, now: Table | None, back: Table | None, down: Written) -> bool:
    """Whether a table that was dropped or emptied by `up` has rows again."""
    if now is None or back is None:
        named = (each for each in down.tables.values() if (each.schema, each.name) == (was.schema, was.name))
        return any(each.holds for each in named)
    return back.inserted > now.inserted and not now.holds


def left(before: Written, up: Written, down: Written) -> list[str]:
    """What was added and is still there, and what was changed in catalogues and not changed back, in words."""
    words: list[str] = []
    for oid in before.tables.keys() & up.tables.keys() & down.tables.keys():
        now, back = up.tables[oid], down.tables[oid]
        again, gone = back.inserted - now.inserted, back.deleted - now.deleted
        if rows := max(0, now.inserted - gone) + max(0, again - now.deleted) * now.holds:
            words.append(f"{rows} rows in {back.shown} are left")
    for name, (made, changed, deleted) in down.catalogues.items():
        if made != deleted or (changed and (made, changed, deleted) == up.catalogues.get(name)):
            words.append(f"PostgreSQL's catalogue {name} is not as it was")
    return sorted(words)


def uncompared(before: Written, up: Written, down: Written) -> list[str]:
    """What was written over and may be as before or not: tables, and PostgreSQL's catalogues."""
    tables = [
        was.shown
        for oid, was in before.tables.items()
        if was.holds and (_is_updated(down.tables.get(oid)) or _is_converted(was, up.tables.get(oid)))
    ]
    names = [
        f"PostgreSQL's catalogue {name}"
        for name, (_, changed, _gone) in down.catalogues.items()
        if changed or up.catalogues.get(name, _NOTHING)[2]
    ]
    return sorted(tables) + sorted(names)


def _is_updated(now: Table | None) -> bool:
    return now is not None and now.updated > 0


def _is_converted(was: Table, now: Table | None) -> bool:
    """Whether the values of a column were written anew as another type."""
    return (
        now is not None
        and now.file != was.file
        and any(now.columns.get(number, kind) != kind for number, kind in was.columns.items())
    )
