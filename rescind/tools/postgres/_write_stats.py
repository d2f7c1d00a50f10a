"""Uses PostgreSQL's per-transaction write counters to find the data that `down` does not restore."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import LiteralString

from psycopg import sql

from rescind.tools.postgres._introspection import read_created_or_altered_oids, use_qualified_names
from rescind.tools.postgres._transaction import Cursor, fetch_one

# pg_relation_size blocks on a table that another session has locked, so such a table is assumed to have rows.
_TABLE_STATS_QUERY: LiteralString = """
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

_CATALOG_STATS_QUERY: LiteralString = """
SELECT relname, n_tup_ins, n_tup_upd, n_tup_del FROM pg_stat_xact_sys_tables
WHERE schemaname = 'pg_catalog' AND relname <> ALL (%s)
"""

_EXCLUDED_CATALOGS = [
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
"""Catalogs that the schema snapshot covers, and catalogs that PostgreSQL derives from the others."""


_NO_WRITES = (0, 0, 0)


@dataclass(frozen=True, slots=True)
class TableWriteCounts:
    """A table and the number of its rows that the transaction inserted, updated and deleted.

    Attributes:
        display_name: The schema-qualified name.
        has_old_rows: Whether the table has rows from before the transaction.
        filenode: Changes when the table is truncated or rewritten.
        columns: Column types by attribute number.
    """

    schema: str
    name: str
    display_name: str
    has_old_rows: bool
    filenode: int | None
    columns: dict[str, str]
    inserted: int
    updated: int
    deleted: int


@dataclass(frozen=True, slots=True)
class WriteStats:
    """A transaction's write counts for tables, by OID, and for catalogs that the schema snapshot does not cover.

    Attributes:
        changed: Tables that this transaction, rather than a concurrent one, may have created, altered, truncated or
            dropped.
    """

    changed: set[int]
    tables: dict[int, TableWriteCounts]
    catalogues: dict[str, tuple[int, int, int]]


async def read_write_stats(cursor: Cursor, since: WriteStats | None = None) -> WriteStats:
    """Return the transaction's writes so far. `since` is an earlier reading from the same transaction."""
    async with use_qualified_names(cursor):
        await cursor.execute(_TABLE_STATS_QUERY)
        tables = {row[0]: TableWriteCounts(*row[1:]) for row in await cursor.fetchall()}
        await cursor.execute(_CATALOG_STATS_QUERY, (_EXCLUDED_CATALOGS,))
        catalogues = {
            name: (inserted, updated, deleted) for name, inserted, updated, deleted in await cursor.fetchall()
        }
    for oid, earlier in (since.tables if since else {}).items():
        current = tables.get(oid)
        if (
            current
            and current.filenode != earlier.filenode
            and current.has_old_rows
            and await _has_only_new_rows(cursor, current)
        ):
            tables[oid] = replace(current, has_old_rows=False)
    return WriteStats(await read_created_or_altered_oids(cursor), tables, catalogues)


async def _has_only_new_rows(cursor: Cursor, table: TableWriteCounts) -> bool:
    """Return True if the table has no more rows than were inserted, meaning it was emptied and refilled."""
    count = sql.SQL("SELECT count(*) FROM (SELECT FROM {} LIMIT {}) AS first").format(
        sql.Identifier(table.schema, table.name), sql.Literal(table.inserted + 1)
    )
    return bool((await fetch_one(cursor, count))[0] <= table.inserted)


def describe_lost_data(before: WriteStats, up: WriteStats, down: WriteStats) -> list[str]:
    """Describe the existing data that was lost, given readings before `up`, after `up` and after `down`."""
    losses = (
        (original.display_name, _describe_table_loss(oid, original, up, down))
        for oid, original in before.tables.items()
        if original.has_old_rows
    )
    return [f"{loss} of {table}" for table, loss in losses if loss]


def _describe_table_loss(
    oid: int, original: TableWriteCounts, up: WriteStats, down: WriteStats
) -> str | None:
    after_up, after_down = up.tables.get(oid), down.tables.get(oid)
    if after_up is None or after_down is None or not (after_up.has_old_rows and after_down.has_old_rows):
        # Otherwise another transaction dropped or emptied the table.
        is_own = oid in up.changed | down.changed
        return "the rows" if is_own and not _was_refilled(original, after_up, after_down, down) else None
    reinserted = after_down.inserted - after_up.inserted
    rows = max(0, after_up.deleted - reinserted) + max(
        0, after_down.deleted - after_up.deleted - after_up.inserted
    )
    if rows:
        return f"{rows} rows"
    if reinserted or after_down.updated > after_up.updated:
        return None  # `down` writes values, and it is unknown whether they are the original ones
    if original.columns.keys() - after_up.columns.keys():
        return "the values of a column"
    return "values" if after_up.updated and not after_up.columns.keys() - original.columns.keys() else None


def _was_refilled(
    original: TableWriteCounts,
    after_up: TableWriteCounts | None,
    after_down: TableWriteCounts | None,
    down: WriteStats,
) -> bool:
    """Return True if a table that `up` dropped or emptied has rows again."""
    if after_up is None or after_down is None:
        same_name = (
            table
            for table in down.tables.values()
            if (table.schema, table.name) == (original.schema, original.name)
        )
        return any(table.has_old_rows for table in same_name)
    return after_down.inserted > after_up.inserted and not after_up.has_old_rows


def describe_leftover_writes(before: WriteStats, up: WriteStats, down: WriteStats) -> list[str]:
    """Describe the added rows and catalog changes that remain after `down`."""
    findings: list[str] = []
    for oid in before.tables.keys() & up.tables.keys() & down.tables.keys():
        after_up, after_down = up.tables[oid], down.tables[oid]
        reinserted, removed = after_down.inserted - after_up.inserted, after_down.deleted - after_up.deleted
        if (
            rows := max(0, after_up.inserted - removed)
            + max(0, reinserted - after_up.deleted) * after_up.has_old_rows
        ):
            findings.append(f"{rows} rows remain in {after_down.display_name}")
    for name, (inserted, updated, deleted) in down.catalogues.items():
        if inserted != deleted or (updated and (inserted, updated, deleted) == up.catalogues.get(name)):
            findings.append(f"the system catalog {name} was not restored")
    return sorted(findings)


def describe_unverified_writes(before: WriteStats, up: WriteStats, down: WriteStats) -> list[str]:
    """Return the tables and system catalogs that were overwritten and may or may not have been restored."""
    tables = [
        original.display_name
        for oid, original in before.tables.items()
        if original.has_old_rows
        and (_has_updates(down.tables.get(oid)) or _has_column_type_change(original, up.tables.get(oid)))
    ]
    names = [
        f"the system catalog {name}"
        for name, (_, updated, _deleted) in down.catalogues.items()
        if updated or up.catalogues.get(name, _NO_WRITES)[2]
    ]
    return sorted(tables) + sorted(names)


def _has_updates(table: TableWriteCounts | None) -> bool:
    return table is not None and table.updated > 0


def _has_column_type_change(original: TableWriteCounts, after_up: TableWriteCounts | None) -> bool:
    """Return True if the table was rewritten to change a column's type."""
    return (
        after_up is not None
        and after_up.filenode != original.filenode
        and any(
            after_up.columns.get(number, type_name) != type_name
            for number, type_name in original.columns.items()
        )
    )
