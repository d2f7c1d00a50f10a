"""Reads table and column definitions from the system catalogs, so that an undo can detect later changes."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import LiteralString

from psycopg import sql
from pydantic import BaseModel, ConfigDict

from rescind.tools.postgres._blocked_objects import read_unblocked
from rescind.tools.postgres._transaction import Cursor, fetch_one

_TABLE_DEFINITIONS_QUERY: LiteralString = """
SELECT c.oid::bigint, n.nspname, c.relname, c.relkind IN ('v', 'm'), md5(concat_ws(E'\\n', c.relkind, c.relowner,
  (SELECT string_agg(concat_ws(' ', a.attnum, a.attname, format_type(a.atttypid, a.atttypmod), a.attnotnull,
     a.attidentity, a.attgenerated, pg_get_expr(d.adbin, d.adrelid)), E'\\n' ORDER BY a.attnum)
   FROM pg_attribute a LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
   WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped),
  (SELECT string_agg(conname || ' ' || pg_get_constraintdef(oid), E'\\n' ORDER BY conname)
   FROM pg_constraint WHERE conrelid = c.oid),
  (SELECT string_agg(pg_get_indexdef(indexrelid), E'\\n' ORDER BY indexrelid)
   FROM pg_index WHERE indrelid = c.oid),
  (SELECT string_agg(pg_get_triggerdef(oid), E'\\n' ORDER BY tgname)
   FROM pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal),
  CASE WHEN c.relkind IN ('v', 'm') THEN pg_get_viewdef(c.oid) END))
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f') AND n.nspname NOT LIKE 'pg\\_%%'
  AND n.nspname NOT IN ('information_schema', 'rescind_marks') AND (%(oid)s::bigint IS NULL OR c.oid = %(oid)s)
"""

# The planner inlines the subquery, so a blocked table's digest is never computed.
_UNBLOCKED_DEFINITIONS_QUERY: LiteralString = f"""
SELECT oid, schema, name, is_view, CASE WHEN oid = ANY (%(blocked)s::bigint[]) THEN '' ELSE digest END
FROM ({_TABLE_DEFINITIONS_QUERY}) AS tables (oid, schema, name, is_view, digest)
"""  # noqa: S608  (a constant)

_COLUMN_DIGEST_QUERY: LiteralString = """
SELECT a.attnum::int, md5(concat_ws(E'\\n', a.attname, format_type(a.atttypid, a.atttypmod), a.attnotnull,
  pg_get_expr(d.adbin, d.adrelid), a.attacl::text, col_description(a.attrelid, a.attnum),
  (SELECT string_agg(concat_ws(':', classid, objid, objsubid), ' ' ORDER BY classid, objid, objsubid)
   FROM pg_depend WHERE refclassid = 'pg_class'::regclass AND refobjid = a.attrelid AND refobjsubid = a.attnum)))
FROM pg_attribute a LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
WHERE a.attrelid = %s AND a.attname = %s AND NOT a.attisdropped
"""

_COLUMN_DEFAULT_QUERY: LiteralString = """
SELECT coalesce(pg_get_expr(coalesce(adbin, typdefaultbin), attrelid), 'NULL')
FROM pg_attribute JOIN pg_type t ON t.oid = atttypid LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
WHERE attrelid = %s AND attnum = %s
"""

# DDL, from VALIDATE CONSTRAINT to DROP, is detected by its lock mode ("Explicit Locking" in the manual). Privilege
# changes take no lock and are detected by xmin.
_CHANGED_RELATIONS_QUERY: LiteralString = """
SELECT relation::bigint FROM pg_locks
WHERE locktype = 'relation' AND pid = pg_backend_pid() AND granted
  AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
  AND mode NOT IN ('AccessShareLock', 'RowShareLock', 'RowExclusiveLock')
UNION SELECT oid::bigint FROM pg_class WHERE xmin::text::bigint = txid_current() & 4294967295
UNION SELECT attrelid::bigint FROM pg_attribute WHERE xmin::text::bigint = txid_current() & 4294967295
"""


_QUALIFIED_DIGEST_PREFIX = "full:"  # stored in results, as part of each digest


class TableDefinition(BaseModel):
    """A table or view: its name, and a hash of its columns, constraints, indexes and triggers."""

    model_config = ConfigDict(frozen=True)

    schema_name: str
    table: str
    digest: str
    is_view: bool = False

    @property
    def name(self) -> str:
        """The schema-qualified name."""
        return f"{self.schema_name}.{self.table}"


class ColumnDefinition(BaseModel):
    """A column's attribute number, which is never reused, and a hash of its definition and dependents."""

    model_config = ConfigDict(frozen=True)

    number: int
    digest: str


@asynccontextmanager
async def use_qualified_names(cursor: Cursor, like: str = _QUALIFIED_DIGEST_PREFIX) -> AsyncGenerator[str]:
    """Make PostgreSQL print schema-qualified names within the block, regardless of `search_path`.

    Args:
        cursor: The cursor.
        like: A stored digest whose format to match. One without the prefix has names under the session's `search_path`.

    Yields:
        The prefix for digests computed within the block.
    """
    if not like.startswith(_QUALIFIED_DIGEST_PREFIX):
        yield ""
        return
    path = (await fetch_one(cursor, "SELECT current_setting('search_path')"))[0]
    await cursor.execute("SELECT set_config('search_path', 'pg_catalog', true)")
    yield _QUALIFIED_DIGEST_PREFIX
    await cursor.execute("SELECT set_config('search_path', %s, true)", (path,))


async def read_table_definitions(
    cursor: Cursor, oid: int | None = None, like: str = _QUALIFIED_DIGEST_PREFIX
) -> dict[int, TableDefinition]:
    """Return all tables and views by OID, or only `oid`. Digests use the same format as the digest `like`.

    Only the read of a single table waits for other sessions' locks. Otherwise a locked table's digest has no hash.
    """
    async with use_qualified_names(cursor, like) as prefix:
        if oid is None:
            rows = await read_unblocked(cursor, _UNBLOCKED_DEFINITIONS_QUERY, oid=None)
        else:
            await cursor.execute(_TABLE_DEFINITIONS_QUERY, {"oid": oid})
            rows = await cursor.fetchall()
    return {
        oid: TableDefinition(schema_name=schema, table=table, digest=prefix + digest, is_view=is_view)
        for oid, schema, table, is_view, digest in rows
    }


async def hash_table_rows(cursor: Cursor, table: TableDefinition, *, whole_row: bool = True) -> str:
    """Return the row count and an order-independent hash. Fails if row security hides rows.

    Without `whole_row`, a column named `t` is hashed instead of the row, as in the markers that have no `trial`.
    """
    query = sql.SQL("SELECT concat_ws(' ', count(*), sum(hashtextextended(t::text, 0))) FROM {} AS t")
    if whole_row:
        query = sql.SQL("SELECT concat_ws(' ', count(*), sum(hashtextextended((t.*)::text, 0))) FROM {} AS t")
    (row_security,) = await fetch_one(cursor, "SHOW row_security")
    await cursor.execute("SET LOCAL row_security = off")
    row = await fetch_one(cursor, query.format(sql.Identifier(table.schema_name, table.table)))
    await cursor.execute("SELECT set_config('row_security', %s, true)", (row_security,))
    return str(row[0])


async def read_created_or_altered_oids(cursor: Cursor) -> set[int]:
    """Return the OIDs that this transaction may have created or altered. Others cannot alter them until it ends."""
    await cursor.execute(_CHANGED_RELATIONS_QUERY)
    return {oid for (oid,) in await cursor.fetchall()}


async def find_table_oid(cursor: Cursor, schema: str, name: str) -> int | None:
    """Return the OID of the ordinary or partitioned table with exactly this name, or None."""
    relation = await find_relation(cursor, schema, name)
    return relation[1] if relation and relation[0] in ("r", "p") else None


async def find_relation(cursor: Cursor, schema: str, name: str) -> tuple[str, int] | None:
    """Return the `relkind` and OID of the relation with this name, or None."""
    await cursor.execute(
        "SELECT c.relkind::text, c.oid::bigint FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace "
        "WHERE n.nspname = %s AND c.relname = %s",
        (schema, name),
    )
    row = await cursor.fetchone()
    return None if row is None else (row[0], row[1])


async def read_column_definition(
    cursor: Cursor, oid: int, name: str, like: str = _QUALIFIED_DIGEST_PREFIX
) -> ColumnDefinition | None:
    """Return the column's definition, or None. Its digest uses the same format as the digest `like`."""
    async with use_qualified_names(cursor, like) as prefix:
        await cursor.execute(_COLUMN_DIGEST_QUERY, (oid, name))
        row = await cursor.fetchone()
    return None if row is None else ColumnDefinition(number=row[0], digest=prefix + row[1])


async def read_column_default(cursor: Cursor, oid: int, number: int) -> str:
    """Return the default expression of the column or of its domain, or "NULL" if neither has one."""
    return str((await fetch_one(cursor, _COLUMN_DEFAULT_QUERY, (oid, number)))[0])


async def is_known_type(cursor: Cursor, name: str) -> bool:
    """Return True if the server has this type. A malformed name raises the server's syntax error."""
    return (await fetch_one(cursor, "SELECT to_regtype(%s) IS NOT NULL", (name,)))[0] is True


async def is_datetime_type(cursor: Cursor, name: str) -> bool:
    """Return True if the type is in the date/time category."""
    query = "SELECT typcategory = 'D' FROM pg_type WHERE oid = to_regtype(%s)"
    return (await fetch_one(cursor, query, (name,)))[0] is True
