"""Detects data that other clients wrote after a migration, so that `down` does not delete it."""

from __future__ import annotations

import re
from typing import LiteralString

from psycopg import sql
from pydantic import BaseModel, ConfigDict, Field

from rescind.tools.postgres._transaction import Cursor, fetch_one
from rescind.tools.postgres._write_stats import TableWriteCounts, WriteStats, read_write_stats

_CONSTANT_DEFAULT_PATTERN = re.compile(
    r"(?:'(?:[^']|'')*'|-?[0-9.]+|true|false|NULL)(?:::[\w .\"\[\]]+(?:\([0-9, ]+\))?)?"
)
"""Matches a default that is the same for every row, unlike a timestamp or a sequence value."""

_COLUMN_DEFAULT_QUERY: LiteralString = """
SELECT attname, coalesce(pg_get_expr(d.adbin, d.adrelid), 'NULL'), to_jsonb(a)->>'attidentity' <> ''
FROM pg_attribute a LEFT JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum)
WHERE (a.attrelid, a.attnum) = (%s, %s)
"""


class MigrationWrites(BaseModel):
    """Data that a migration added to existing tables and that `down` may delete, by table OID.

    Attributes:
        rows: Number of added rows.
        values: Number of non-default values in each added column, by attribute number.
    """

    model_config = ConfigDict(frozen=True)

    rows: dict[int, int] = Field(default_factory=dict[int, int])
    values: dict[int, dict[int, int]] = Field(default_factory=dict[int, dict[int, int]])


async def count_migration_writes(
    cursor: Cursor, before: WriteStats, up: WriteStats, down: WriteStats
) -> MigrationWrites:
    """Count the migration's writes from the statistics before `up`, after `up` and after the dry run of `down`."""
    surviving = {
        oid: (original, up.tables[oid]) for oid, original in before.tables.items() if oid in up.tables
    }
    rows = {
        oid: current.inserted - current.deleted
        for oid, (_, current) in surviving.items()
        if current.inserted > current.deleted
    }
    writes = MigrationWrites(rows=rows)
    for oid, (original, current) in surviving.items():
        retained = original.columns.keys() | (
            down.tables[oid].columns.keys() if oid in down.tables else set[str]()
        )
        for number in current.columns.keys() - retained:
            wrote = current.inserted or current.updated or current.filenode != original.filenode
            count = await _count_non_default_values(cursor, oid, current, number) if wrote else 0
            writes.values.setdefault(oid, {})[int(number)] = count
    return writes


async def describe_new_column_data(cursor: Cursor, writes: MigrationWrites, tables: WriteStats) -> list[str]:
    """Lock the tables and describe the columns that hold more values than the migration wrote."""
    findings: list[str] = []
    for oid, columns in writes.values.items():
        if (table := tables.tables.get(oid)) is None:
            continue
        await cursor.execute(
            sql.SQL("LOCK TABLE {} IN ACCESS EXCLUSIVE MODE").format(_table_identifier(table))
        )
        for number, expected in columns.items():
            if (
                str(number) in table.columns
                and await _count_non_default_values(cursor, oid, table, str(number), expected + 1) > expected
            ):
                name = (await fetch_one(cursor, _COLUMN_DEFAULT_QUERY, (oid, number)))[0]
                findings.append(f"values in the column {name} of {table.display_name}")
    return findings


async def describe_excess_deletions(
    cursor: Cursor, writes: MigrationWrites, baseline: WriteStats, created_oids: set[int]
) -> list[str]:
    """Describe the rows that `down` deleted from existing tables, beyond those that the migration added."""
    current, findings = await read_write_stats(cursor, baseline), list[str]()
    for oid, original in baseline.tables.items():
        after = current.tables.get(oid)
        if oid in created_oids or not original.has_old_rows:
            continue
        if after is None or not (after.has_old_rows or after.inserted):
            # Otherwise another transaction dropped or emptied the table.
            findings += [f"the rows of {original.display_name}"] * (oid in current.changed)
        elif (excess := after.deleted - after.inserted - writes.rows.get(oid, 0)) > 0:
            findings.append(f"{excess} rows of {original.display_name}")
    return findings


async def _count_non_default_values(
    cursor: Cursor, oid: int, table: TableWriteCounts, number: str, limit: int | None = None
) -> int:
    """Count the column's non-default values. Return 0 if the server generates a value for each row."""
    name, default, is_identity = await fetch_one(cursor, _COLUMN_DEFAULT_QUERY, (oid, int(number)))
    if is_identity or not _CONSTANT_DEFAULT_PATTERN.fullmatch(default):
        return 0
    # Compare as text, because types such as json have no equality. The default expression comes from the server.
    query = sql.SQL(
        "SELECT count(*) FROM (SELECT FROM {} WHERE {}::text IS DISTINCT FROM ({})::text LIMIT {}) AS first"
    )
    row = await fetch_one(
        cursor,
        query.format(_table_identifier(table), sql.Identifier(name), sql.SQL(default), sql.Literal(limit)),
    )
    return int(row[0])


def _table_identifier(table: TableWriteCounts) -> sql.Identifier:
    return sql.Identifier(table.schema, table.name)
