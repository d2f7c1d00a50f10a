"""What others have put since into tables that a migration has changed, so that `down` does not delete it."""

from __future__ import annotations

import re
from typing import LiteralString

from psycopg import sql
from pydantic import BaseModel, ConfigDict, Field

from activities.postgres._transaction import Cursor, one
from activities.postgres._write_stats import Table, Written, written

_PLAIN = re.compile(r"(?:'(?:[^']|'')*'|-?[0-9.]+|true|false|NULL)(?:::[\w .\"\[\]]+(?:\([0-9, ]+\))?)?")
"""A default that is the same in every row, unlike that of a time or of a sequence."""

_COLUMN: LiteralString = """
SELECT attname, coalesce(pg_get_expr(d.adbin, d.adrelid), 'NULL'), to_jsonb(a)->>'attidentity' <> ''
FROM pg_attribute a LEFT JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum)
WHERE (a.attrelid, a.attnum) = (%s, %s)
"""


class Own(BaseModel):
    """What a migration has put into tables that were there before, and `down` deletes; by their oids.

    Attributes:
        rows: How many rows.
        values: How many values other than the default, by the number of each column that it has added.
    """

    model_config = ConfigDict(frozen=True)

    rows: dict[int, int] = Field(default_factory=dict[int, int])
    values: dict[int, dict[int, int]] = Field(default_factory=dict[int, dict[int, int]])


async def own(cursor: Cursor, before: Written, up: Written, down: Written) -> Own:
    """The same of a migration that has run now; `down` was tried."""
    both = {oid: (was, up.tables[oid]) for oid, was in before.tables.items() if oid in up.tables}
    rows = {oid: now.inserted - now.deleted for oid, (_, now) in both.items() if now.inserted > now.deleted}
    found = Own(rows=rows)
    for oid, (was, now) in both.items():
        stay = was.columns.keys() | (down.tables[oid].columns.keys() if oid in down.tables else set[str]())
        for number in now.columns.keys() - stay:
            wrote = now.inserted or now.updated or now.file != was.file
            count = await _count(cursor, oid, now, number) if wrote else 0
            found.values.setdefault(oid, {})[int(number)] = count
    return found


async def others(cursor: Cursor, then: Own, tables: Written) -> list[str]:
    """Columns with more values in them than the migration had put there, in words; from now on nobody adds any."""
    words: list[str] = []
    for oid, columns in then.values.items():
        if (table := tables.tables.get(oid)) is None:
            continue
        await cursor.execute(sql.SQL("LOCK TABLE {} IN ACCESS EXCLUSIVE MODE").format(_named(table)))
        for number, known in columns.items():
            if (
                str(number) in table.columns
                and await _count(cursor, oid, table, str(number), known + 1) > known
            ):
                name = (await one(cursor, _COLUMN, (oid, number)))[0]
                words.append(f"values in the column {name} of {table.shown}")
    return words


async def deleted(cursor: Cursor, then: Own, first: Written, made: set[int]) -> list[str]:
    """What `down` has deleted of tables that the migration had not made, beyond its own rows, in words."""
    now, words = await written(cursor, first), list[str]()
    for oid, was in first.tables.items():
        after = now.tables.get(oid)
        if oid in made or not was.holds:
            continue
        if after is None or not (after.holds or after.inserted):
            words += [f"the rows of {was.shown}"] * (
                oid in now.changed
            )  # else somebody else did that meanwhile
        elif (more := after.deleted - after.inserted - then.rows.get(oid, 0)) > 0:
            words.append(f"{more} rows of {was.shown}")
    return words


async def _count(cursor: Cursor, oid: int, table: Table, number: str, most: int | None = None) -> int:
    """How many values of a column are not its default; none where the server makes up each."""
    name, default, is_identity = await one(cursor, _COLUMN, (oid, int(number)))
    if is_identity or not _PLAIN.fullmatch(default):
        return 0
    # Compared as text, since types such as json have no equality. The default is the server's own expression.
    query = sql.SQL(
        "SELECT count(*) FROM (SELECT FROM {} WHERE {}::text IS DISTINCT FROM ({})::text LIMIT {}) AS first"
    )
    counted = await one(
        cursor, query.format(_named(table), sql.Identifier(name), sql.SQL(default), sql.Literal(most))
    )
    return int(counted[0])


def _named(table: Table) -> sql.Identifier:
    return sql.Identifier(table.schema, table.name)
