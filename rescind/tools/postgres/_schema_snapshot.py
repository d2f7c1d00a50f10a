"""Hashes schema objects in the form that a marker without a `trial` has, to undo its migration.

Display names such as "the table public.orders" are stored as keys in results and matched by prefix. Do not reword them.
"""

from collections.abc import Collection
from typing import LiteralString

from rescind.tools.postgres._introspection import use_qualified_names
from rescind.tools.postgres._transaction import Cursor

_SCHEMA_OBJECTS_QUERY: LiteralString = """
WITH ours AS (
  SELECT oid, nspname, nspowner, coalesce(nspacl, acldefault('n', nspowner)) AS acl FROM pg_namespace
  WHERE nspname !~ '^pg_' AND nspname NOT IN ('information_schema', 'rescind_marks')
), member AS (SELECT classid, objid FROM pg_depend WHERE deptype = 'e')
SELECT name, oid, md5(definition) FROM (
  SELECT c.oid::bigint, 'the table ' || c.oid::regclass, concat_ws(E'\\n', c.relkind, c.relowner,
    coalesce(c.relacl, acldefault('r', c.relowner)), c.reloptions, c.relrowsecurity, c.relforcerowsecurity,
    c.relreplident, c.relpersistence, c.reltablespace, pg_get_expr(c.relpartbound, c.oid),
    obj_description(c.oid, 'pg_class'),
    (SELECT string_agg(inhparent::regclass::text, ' ' ORDER BY inhseqno) FROM pg_inherits WHERE inhrelid = c.oid),
    (SELECT string_agg(concat_ws(' ', a.attnum, a.attname, format_type(a.atttypid, a.atttypmod), a.attnotnull,
       a.attidentity, a.attgenerated, a.attacl, a.attcollation, a.attstorage, a.attstattarget, a.attoptions,
       a.attfdwoptions, pg_get_expr(d.adbin, d.adrelid), col_description(c.oid, a.attnum)),
       E'\\n' ORDER BY a.attnum)
     FROM pg_attribute a LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
     WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped),
    (SELECT string_agg(conname || ' ' || pg_get_constraintdef(oid), E'\\n' ORDER BY conname)
     FROM pg_constraint WHERE conrelid = c.oid),
    (SELECT string_agg(concat_ws(' ', pg_get_indexdef(indexrelid), indisclustered, indisreplident), E'\\n'
       ORDER BY pg_get_indexdef(indexrelid)) FROM pg_index WHERE indrelid = c.oid),
    (SELECT string_agg(concat_ws(' ', pg_get_triggerdef(oid), tgenabled), E'\\n' ORDER BY tgname)
     FROM pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal),
    (SELECT string_agg(concat_ws(' ', pg_get_ruledef(oid), ev_enabled), E'\\n' ORDER BY rulename)
     FROM pg_rewrite WHERE ev_class = c.oid AND rulename <> '_RETURN'),
    (SELECT string_agg(concat_ws(' ', polname, polcmd, polroles::text, pg_get_expr(polqual, polrelid),
       pg_get_expr(polwithcheck, polrelid)), E'\\n' ORDER BY polname) FROM pg_policy WHERE polrelid = c.oid),
    CASE WHEN c.relkind IN ('v', 'm') THEN pg_get_viewdef(c.oid) END)
  FROM pg_class c JOIN ours ON ours.oid = c.relnamespace
  WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f') AND ('pg_class'::regclass, c.oid) NOT IN (TABLE member)
  UNION ALL
  SELECT NULL, 'the sequence ' || c.oid::regclass, concat_ws(' ', c.relowner,
    coalesce(c.relacl, acldefault('s', c.relowner)), s.seqtypid, s.seqstart, s.seqincrement, s.seqmax, s.seqmin,
    s.seqcache, s.seqcycle)
  FROM pg_sequence s JOIN pg_class c ON c.oid = s.seqrelid JOIN ours ON ours.oid = c.relnamespace
  UNION ALL
  SELECT NULL, 'the type ' || t.oid::regtype, concat_ws(' ', t.typtype, t.typowner,
    coalesce(t.typacl, acldefault('T', t.typowner)), t.typnotnull, t.typdefault, t.typbasetype::regtype,
    (SELECT string_agg(enumlabel, ' ' ORDER BY enumsortorder) FROM pg_enum WHERE enumtypid = t.oid),
    (SELECT string_agg(pg_get_constraintdef(oid), ' ' ORDER BY conname) FROM pg_constraint WHERE contypid = t.oid),
    (SELECT string_agg(attname || ' ' || atttypid::regtype, ' ' ORDER BY attnum)
     FROM pg_attribute WHERE attrelid = c.oid))
  FROM pg_type t JOIN ours ON ours.oid = t.typnamespace LEFT JOIN pg_class c ON c.oid = t.typrelid
  WHERE (t.typtype IN ('e', 'd', 'r') OR (t.typtype = 'c' AND c.relkind = 'c'))
    AND ('pg_type'::regclass, t.oid) NOT IN (TABLE member)
  UNION ALL
  SELECT NULL, 'the function ' || p.oid::regprocedure, concat_ws(E'\\n', p.proowner,
    coalesce(p.proacl, acldefault('f', p.proowner)),
    CASE WHEN p.prokind <> 'a' THEN pg_get_functiondef(p.oid) END)
  FROM pg_proc p JOIN ours ON ours.oid = p.pronamespace
  WHERE ('pg_proc'::regclass, p.oid) NOT IN (TABLE member)
  UNION ALL
  SELECT NULL, 'the schema ' || nspname, concat_ws(' ', nspowner, acl) FROM ours
  UNION ALL
  SELECT NULL, 'the extension ' || extname, extversion FROM pg_extension
) AS each (oid, name, definition)
"""


async def read_old_digests(cursor: Cursor, names: Collection[str]) -> dict[str, str]:
    """Return the definition hashes of the objects with these display names. No other table is locked."""
    async with use_qualified_names(cursor):
        query = f"SELECT * FROM ({_SCHEMA_OBJECTS_QUERY}) AS objects WHERE name = ANY (%s)"  # noqa: S608  (a constant)
        await cursor.execute(query, (list(names),))
        return {name: digest for name, _, digest in await cursor.fetchall()}
