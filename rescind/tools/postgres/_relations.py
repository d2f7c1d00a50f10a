"""Lists the relations that hold data, and guesses which of them a script will write."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, LiteralString, TypeAlias

from psycopg import sql

from rescind.tools.postgres._logical_schema import Writes
from rescind.tools.postgres._migration_file import Script
from rescind.tools.postgres._transaction import Cursor, fetch_one

# A column's type includes the attributes of a composite type, because dropping one removes values from the column.
_RELATIONS_QUERY: LiteralString = """
SELECT c.oid::bigint, c.oid::regclass::text, nspname, relname, relkind::text, relfilenode::bigint,
  ARRAY(SELECT ROW(attnum, atttypid, atttypmod, CASE WHEN atttypid >= 16384 THEN ARRAY(
          SELECT f.attnum FROM pg_type t JOIN pg_type e ON e.oid IN (t.oid, t.typelem, t.typbasetype)
          JOIN pg_attribute f ON f.attrelid = e.typrelid
          WHERE t.oid = a.atttypid AND NOT f.attisdropped ORDER BY 1) END)::text
        FROM pg_attribute a WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum),
  coalesce((SELECT min(inhparent) FROM pg_inherits WHERE inhrelid = c.oid),
    (SELECT min(refobjid) FROM pg_depend WHERE (classid, objid) = (c.tableoid, c.oid) AND refobjsubid > 0
       AND relkind = 'S'))::bigint,
  (SELECT seqincrement FROM pg_sequence WHERE seqrelid = c.oid),
  pg_has_role(relowner, 'USAGE'),
  has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'UPDATE, DELETE, TRUNCATE') AND relkind <> 'f',
  has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') AND NOT row_security_active(c.oid)
    AND relkind <> 'f',
  pg_stat_get_xact_tuples_inserted(c.oid), pg_stat_get_xact_tuples_updated(c.oid),
  pg_stat_get_xact_tuples_deleted(c.oid)
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind IN ('r', 'p', 'f', 'm', 'S') AND nspname !~ '^pg_'
  AND nspname NOT IN ('information_schema', 'rescind_marks')
"""

_LOCKS_QUERY: LiteralString = """
SELECT coalesce(relation, objid)::bigint, array_agg(mode) FROM pg_locks
WHERE locktype IN ('relation', 'object') AND pid = pg_backend_pid() AND mode NOT IN ('AccessShareLock', 'RowShareLock')
GROUP BY 1
"""

_NAMED_TABLES_QUERY: LiteralString = """
SELECT c.oid::bigint, bool_or(altered) FROM unnest(%s::text[], %s::text[], %s::bool[]) AS named (space, name, altered)
JOIN pg_class c ON relname = name JOIN pg_namespace n ON n.oid = relnamespace
WHERE coalesce(nspname = space, pg_table_is_visible(c.oid)) GROUP BY 1
"""

# Printing a parsed body locks the tables that it uses, so only one that calls such a function is printed.
_SETVAL_FUNCTIONS_QUERY: LiteralString = """
SELECT coalesce(lower(string_agg(source, ' ')), '')
FROM pg_proc, coalesce(nullif(prosrc, ''), CASE WHEN prosqlbody::text ~ (
  SELECT ':funcid (' || string_agg(oid::text, '|') || ') ' FROM pg_proc WHERE proname ~* 'setval'
) THEN pg_get_function_sqlbody(oid) END) AS source
WHERE oid >= 16384 AND source ~* 'setval' AND (prorettype = 'trigger'::regtype OR strpos(%s, lower(proname)) > 0)
"""

_TARGET_PATTERN = re.compile(
    r"(?:(?P<ddl>(?:ALTER|DROP) TABLE|TRUNCATE(?: TABLE)?)|INSERT INTO|UPDATE|DELETE FROM) (?:IF EXISTS )?(?:ONLY )?"
)


@dataclass(frozen=True, slots=True)
class Relation:
    """A table, materialized view or sequence, at one point of a transaction.

    Attributes:
        name: The quoted, schema-qualified name.
        kind: The `relkind`.
        filenode: Changes when the relation is truncated or rewritten.
        layout: The number and type of each column.
        parent: The OID of the parent table, or of the table that owns a sequence.
        increment: A sequence's increment.
    """

    oid: int
    name: str
    schema: str
    bare_name: str
    kind: str
    filenode: int
    layout: list[str]
    parent: int | None
    increment: int | None
    is_owned: bool
    is_lockable: bool
    is_readable: bool
    writes: Writes

    @property
    def identifier(self) -> sql.Identifier:
        """The name for use in a query."""
        return sql.Identifier(self.schema, self.bare_name)

    @property
    def has_rows(self) -> bool:
        """Whether this is a table that holds rows itself, which a partitioned table does not."""
        return self.kind in ("r", "f")


Relations: TypeAlias = dict[int, Relation]
Targets: TypeAlias = dict[int, bool]
"""The OIDs of the relations that a migration writes, and whether it needs an ACCESS EXCLUSIVE lock on each."""


async def read_relations(cursor: Cursor) -> Relations:
    """Return the relations of all schemas by OID. Requires `use_canonical_settings`."""
    await cursor.execute(_RELATIONS_QUERY)
    rows: Iterator[list[Any]] = ([*row[:-3], Writes(*row[-3:])] for row in await cursor.fetchall())
    return {relation.oid: relation for relation in (Relation(*row) for row in rows)}


async def read_write_locks(cursor: Cursor) -> dict[int, set[str]]:
    """Return the modes of this transaction's locks for writes and DDL, by OID."""
    await cursor.execute(_LOCKS_QUERY)
    return {oid: set(modes) for oid, modes in await cursor.fetchall()}


async def guess_targets(cursor: Cursor, script: Script, relations: Relations) -> Targets:
    """Return the tables that the statements name as their targets. A missed table only costs another run."""
    named = list(set(_iter_target_names(script)))
    await cursor.execute(_NAMED_TABLES_QUERY, [[entry[field] for entry in named] for field in range(3)])
    targets: Targets = {oid: is_altered for oid, is_altered in await cursor.fetchall() if oid in relations}
    if any(re.search(r"\b(add|drop)\s+attribute\b", statement.text, re.IGNORECASE) for statement in script):
        # This changes the values in columns of that composite type, without a lock on their tables.
        return {
            oid: False for oid, relation in relations.items() if re.search(r"\{\d", "".join(relation.layout))
        } | targets
    return targets


async def find_setval_targets(cursor: Cursor, script: Script, relations: Relations) -> set[int]:
    """Return the sequences that the script or its functions may pass to `setval`, which no rollback undoes."""
    texts = [statement.text.lower() for statement in script]
    functions = (await fetch_one(cursor, _SETVAL_FUNCTIONS_QUERY, (" ".join(texts),)))[0]
    text = " ".join(source for source in [*texts, functions] if "setval" in source)
    is_computed = re.search(r"setval\s*\((?!\s*(pg_get_serial_sequence\s*\(\s*)?'[\w.\"]+'\s*(,|::))", text)
    named = {oid for oid, relation in relations.items() if is_computed or relation.bare_name.lower() in text}
    return {
        oid for oid, relation in relations.items() if relation.kind == "S" and {oid, relation.parent} & named
    }


def _iter_target_names(script: Script) -> Iterator[tuple[str | None, str, bool]]:
    for statement in script:
        if match := _TARGET_PATTERN.match(statement.shape):
            tokens = statement.tokens[match[0].count(" ") :][:3]
            parts = [
                token.text[1:-1] if token.kind == "identifier" else token.text.lower() for token in tokens
            ]
            schema, name = (parts[0], parts[-1]) if parts[1:2] == ["."] else (None, parts[0])
            yield schema, name, bool(match["ddl"])
