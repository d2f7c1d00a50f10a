"""Reads a 64-bit hash of every value in a table. The values themselves stay on the server."""

import hashlib
import os
import sys
from array import array
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import LiteralString

from psycopg import sql

from rescind.evidence import Refused
from rescind.tools.postgres._relations import Relation
from rescind.tools.postgres._transaction import Cursor, fetch_one

MAX_ROWS_VARIABLE = "RESCIND_MIGRATION_MAX_ROWS"
_DEFAULT_MAX_ROWS = 100_000
_BYTES_PER_ROW = 1_000
_BYTES_PER_VALUE = 80
"""Wide rows count as one row per kilobyte of text. Each value costs about as much as 80 more bytes."""
_DISK_BYTES_PER_ROW = 5_000
_FREE_DISK_BYTES = 1_000_000
"""Bounds the scan of a table that is mostly dead rows."""
_SAMPLE_ROWS = 200

_CANONICAL_SETTINGS: LiteralString = """
SET LOCAL search_path = pg_catalog; SET LOCAL timezone = UTC; SET LOCAL datestyle = 'ISO, MDY';
SET LOCAL intervalstyle = postgres; SET LOCAL extra_float_digits = 3; SET LOCAL bytea_output = hex;
SET LOCAL lc_monetary = 'C'; SET LOCAL quote_all_identifiers = off; SET LOCAL jit = off;
SET LOCAL synchronize_seqscans = off; SET LOCAL max_parallel_workers_per_gather = 0
"""

_COLUMNS_QUERY: LiteralString = """
SELECT attnum, attname, attgenerated <> '',
  coalesce(attnum = ANY ((
    SELECT indkey FROM pg_index WHERE indrelid = attrelid AND indisunique AND indisvalid AND indpred IS NULL
      AND indkey::int2[] <@ ARRAY(SELECT k.attnum FROM pg_attribute k WHERE k.attrelid = indrelid AND k.attnotnull)
    ORDER BY indisprimary DESC, indexrelid::regclass::text LIMIT 1)::int2[]), false),
  CASE WHEN attidentity <> '' OR attgenerated <> '' OR tree::text ~ 'SQLVALUEFUNCTION|COERCEVIAIO' OR EXISTS (
    SELECT FROM regexp_matches(tree::text, 'funcid ([0-9]+)', 'g') AS found JOIN pg_proc p ON p.oid = found[1]::oid
    WHERE provolatile <> 'i') THEN NULL
  ELSE coalesce('(' || pg_get_expr(tree, attrelid) || ')::' || format_type(atttypid, atttypmod), 'NULL') END
FROM pg_attribute JOIN pg_type t ON t.oid = atttypid LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum),
  LATERAL (SELECT coalesce(adbin, typdefaultbin)) AS d (tree)
WHERE attrelid = %s AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""


@dataclass(frozen=True, slots=True)
class Column:
    """A column and the hashes of its values.

    Attributes:
        is_derived: Whether it is GENERATED ALWAYS AS an expression of other columns.
        is_key: Whether it belongs to the primary key, or to a unique index that can serve as one.
        default: The hash of its default, or None if the server generates a value for each row.
    """

    number: int
    name: str
    is_derived: bool
    is_key: bool
    default: int | None
    values: Sequence[int]


@dataclass(frozen=True, slots=True)
class Table:
    """A table's own rows, without those of its partitions or children.

    Attributes:
        is_scanned: False if the table is too large or unreadable. The columns then hold at most one row.
        null: The hash of NULL.
        row_ids: Unseeded hashes of the rows' keys, which are equal in every migration. Empty without a key.
    """

    relation: Relation
    columns: list[Column]
    rows: int
    is_scanned: bool
    null: int
    row_ids: Sequence[int]

    @property
    def name(self) -> str:
        """The schema-qualified name."""
        return self.relation.name

    def hash_rows(self, columns: Iterable[Column]) -> Sequence[int]:
        """Return a hash of these columns for each row, regardless of the order of the columns."""
        values = [column.values for column in sorted(columns, key=lambda column: column.name)]
        combined = values[0] if values else [0] * self.rows
        for more in values[1:]:
            combined = [
                (left * _MULTIPLIER + right) & _MASK for left, right in zip(combined, more, strict=True)
            ]
        return combined

    def compute_checksum(self) -> str:
        """Return a checksum of the content, regardless of the order of the rows."""
        return hashlib.sha256(pack_hashes(sorted(self.hash_rows(self.columns)))).hexdigest()


_MULTIPLIER = 0x9E3779B97F4A7C15
_MASK = 2**64 - 1


def pack_hashes(hashes: Iterable[int]) -> bytes:
    """Encode hashes as big-endian bytes."""
    numbers = array("Q", hashes)
    if sys.byteorder == "little":
        numbers.byteswap()
    return numbers.tobytes()


def unpack_hashes(data: bytes) -> Sequence[int]:
    """Decode big-endian bytes as hashes."""
    numbers = array("Q", data)
    if sys.byteorder == "little":
        numbers.byteswap()
    return numbers


@asynccontextmanager
async def use_canonical_settings(cursor: Cursor) -> AsyncGenerator[None]:
    """Make names and values print the same in every session. The block is rolled back, which releases its locks."""
    async with cursor.connection.transaction(force_rollback=True):
        await cursor.execute(_CANONICAL_SETTINGS)
        yield


def get_max_rows() -> int:
    """Return how many rows of existing tables a migration may scan under a lock."""
    text = os.environ.get(MAX_ROWS_VARIABLE, "").strip() or str(_DEFAULT_MAX_ROWS)
    if not text.isdecimal():
        raise Refused(
            f"{MAX_ROWS_VARIABLE} is {text!r}. Nothing was changed. Set it to a whole number, in digits"
        )
    return int(text)


async def find_unscannable(cursor: Cursor, relations: Iterable[Relation], max_rows: int) -> set[int]:
    """Return the tables that are unreadable, or that exceed `max_rows` together with the smaller ones."""
    sizes = [
        (await _measure_table(cursor, table, max_rows), table.oid) for table in relations if table.has_rows
    ]
    total = 0
    skipped = set[int]()
    for size, oid in sorted(sizes):
        if (total := total + size) > max_rows:
            skipped.add(oid)
    return skipped


async def _measure_table(cursor: Cursor, table: Relation, max_rows: int) -> int:
    if not (table.is_readable and table.is_lockable):
        return max_rows + 1
    size = (await fetch_one(cursor, "SELECT coalesce(pg_table_size(%s::oid), 0)", (table.oid,)))[0]
    if (weight := int(size - _FREE_DISK_BYTES) // _DISK_BYTES_PER_ROW) > max_rows:
        return weight
    query = sql.SQL("SELECT count(*) FROM (SELECT FROM ONLY {} LIMIT {}) AS t").format(
        table.identifier, max_rows + 1
    )
    rows = int((await fetch_one(cursor, query))[0])
    if 0 < rows <= max_rows:
        width = await _sample_row_width(cursor, table, rows) + _BYTES_PER_VALUE * len(table.layout)
        weight = max(weight, rows * width // _BYTES_PER_ROW)
    return max(weight, rows)


async def _sample_row_width(cursor: Cursor, table: Relation, rows: int) -> int:
    """Estimate the length of a row as text. The size on disk does not show it, because large values are compressed."""
    query = sql.SQL(
        "SELECT coalesce(avg(octet_length((t.*)::text)), 0) FROM ONLY {} AS t TABLESAMPLE BERNOULLI ({}) REPEATABLE (0)"
    ).format(table.identifier, min(100, 100 * _SAMPLE_ROWS / rows))
    return int((await fetch_one(cursor, query))[0])


async def read_table(cursor: Cursor, relation: Relation, seed: int, max_rows: int) -> Table:
    """Hash a table in one scan, unless it has more than `max_rows`. Requires `use_canonical_settings`."""
    await cursor.execute(_COLUMNS_QUERY, (relation.oid,))
    definitions = await cursor.fetchall()
    # The default expressions come from the server and are immutable.
    constants = [
        _build_hash(sql.SQL(text or "NULL"), seed) for text in [None, *(row[-1] for row in definitions)]
    ]
    query = sql.SQL("SELECT ARRAY[{}]").format(sql.SQL(", ").join(constants))
    null, *defaults = unpack_hashes(b"".join((await fetch_one(cursor, query))[0]))
    if relation.is_readable:
        hashes = [_build_hash(sql.Identifier(row[1]), seed) for row in definitions]
        key = [sql.Identifier(row[1]) for row in definitions if row[3]]
        row_id = (
            _build_hash(sql.SQL("ROW({})").format(sql.SQL(", ").join(key)), 0)
            if key
            else sql.SQL("NULL::bytea")
        )
        rows, (row_ids, *values) = await _scan_table(cursor, relation, [row_id, *hashes], max_rows + 1)
        is_scanned = rows <= max_rows
    else:
        rows = 0
        row_ids = b""
        values = [b""] * len(definitions)
        size = (await fetch_one(cursor, "SELECT pg_relation_size(%s::oid)", (relation.oid,)))[0]
        is_scanned = relation.kind == "r" and size == 0
    columns = [
        Column(
            number,
            name,
            is_derived,
            is_key,
            text and default,
            unpack_hashes(data if is_scanned else data[:8]),
        )
        for (number, name, is_derived, is_key, text), default, data in zip(
            definitions, defaults, values, strict=True
        )
    ]
    return Table(relation, columns, rows, is_scanned, null, unpack_hashes(row_ids))


async def _scan_table(
    cursor: Cursor, relation: Relation, hashes: list[sql.Composable], limit: int
) -> tuple[int, list[bytes]]:
    aggregate = sql.SQL(", coalesce(string_agg({}, ''), '')")
    aggregates = sql.Composed([aggregate.format(value) for value in hashes])
    query = sql.SQL("SELECT count(*) {} FROM (SELECT * FROM ONLY {} LIMIT {}) AS t")
    await cursor.execute(query.format(aggregates, relation.identifier, limit), binary=True)
    ((rows, *values),) = await cursor.fetchall()
    return rows, values


async def has_other_values(
    cursor: Cursor, relation: Relation, column: str, seed: int, hashes: list[int]
) -> bool:
    """Return whether a column holds a value that has none of these hashes."""
    query = sql.SQL("SELECT EXISTS (SELECT FROM ONLY {} WHERE {} <> ALL ({}::bytea[]))").format(
        relation.identifier,
        _build_hash(sql.Identifier(column), seed),
        [pack_hashes([value]) for value in hashes],
    )
    async with use_canonical_settings(cursor):
        return bool((await fetch_one(cursor, query))[0])


def _build_hash(value: sql.Composable, seed: int) -> sql.Composed:
    # Hash the text, because types such as json have no hash function. %L distinguishes NULL from any text.
    return sql.SQL("""int8send(hashtextextended(format('%L', {}) COLLATE "C", {}))""").format(value, seed)
