"""Reads schema objects by name and definition, so that a dropped and recreated object compares as equal.

Markers store the names and hashes. A change to either turns the undo of every existing marker into a conflict.

An object that another session's lock keeps from being printed has no usable hash. Its catalog row and the names that it
refers to need no lock, and they show whether a script has changed it.
"""

from collections.abc import Collection
from typing import LiteralString, NamedTuple, TypeAlias

from rescind._core.contract._models import FrozenModel
from rescind.evidence import NothingHappened
from rescind.tools.postgres._blocked_objects import read_unblocked
from rescind.tools.postgres._transaction import Cursor

# PostgreSQL prints `IN` on a varchar column differently once it has rebuilt the expression, so those casts are removed.
_OBJECTS_QUERY: LiteralString = r"""
WITH spaces AS (
  SELECT xmin, * FROM pg_namespace WHERE nspname !~ '^pg_' AND nspname NOT IN ('information_schema', 'rescind_marks')
), members AS (SELECT classid, objid FROM pg_depend WHERE deptype = 'e'
), blocked AS (SELECT unnest(%(blocked)s::oid[])
), relations AS (
  SELECT xmin, tableoid, oid NOT IN (TABLE blocked) AS is_free, * FROM pg_class
  WHERE relnamespace IN (SELECT oid FROM spaces) AND relkind IN ('r', 'p', 'v', 'm', 'f', 'S')
    AND (tableoid, oid) NOT IN (TABLE members)
), objects (class, id, part, parent, version, acl, definition) AS (
  SELECT tableoid, oid, 0, oid, xmin,
    coalesce(relacl, acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner)),
    ROW(relkind, relowner::regrole, ARRAY(SELECT unnest(reloptions) ORDER BY 1), relrowsecurity, relforcerowsecurity,
      relreplident, relpersistence, relispopulated, reloftype::regtype,
      CASE WHEN is_free THEN pg_get_expr(relpartbound, oid) END,
      (SELECT spcname FROM pg_tablespace WHERE oid = reltablespace), (SELECT amname FROM pg_am WHERE oid = relam),
      ARRAY(SELECT inhparent::regclass FROM pg_inherits WHERE inhrelid = c.oid ORDER BY inhseqno),
      CASE WHEN NOT is_free THEN NULL WHEN relkind IN ('v', 'm') THEN pg_get_viewdef(oid)
        WHEN relkind = 'p' THEN pg_get_partkeydef(oid) END,
      (SELECT ROW(seqtypid::regtype, seqstart, seqincrement, seqmax, seqmin, seqcache, seqcycle,
         ARRAY(SELECT (pg_identify_object(refclassid, refobjid, refobjsubid)).identity FROM pg_depend
               WHERE (classid, objid) = (c.tableoid, c.oid) AND refobjsubid > 0))
       FROM pg_sequence WHERE seqrelid = c.oid))::text
  FROM relations c
  UNION ALL
  SELECT c.tableoid, c.oid, attnum, c.oid, a.xmin, attacl,
    ROW(format_type(atttypid, atttypmod), attnotnull, attidentity, attgenerated, attcollation::regcollation,
      attstorage, attcompression, nullif(attstattarget, -1), attoptions, attfdwoptions,
      CASE WHEN is_free THEN pg_get_expr(adbin, adrelid) END)::text
  FROM relations c JOIN pg_attribute a ON attrelid = c.oid LEFT JOIN pg_attrdef ON (adrelid, adnum) = (c.oid, attnum)
  WHERE attnum > 0 AND NOT attisdropped AND (relkind IN ('r', 'p', 'f') OR atthasdef OR attacl IS NOT NULL
    OR (c.tableoid, c.oid, attnum) IN (SELECT classoid, objoid, objsubid FROM pg_description WHERE objsubid > 0))
  UNION ALL  -- PostgreSQL 18 also lists NOT NULL here, under generated names
  SELECT tableoid, oid, 0, conrelid, xmin, NULL,
    CASE WHEN conrelid NOT IN (TABLE blocked) THEN pg_get_constraintdef(oid) END
  FROM pg_constraint
  WHERE conrelid IN (SELECT oid FROM relations) AND (contype <> 'n' OR NOT convalidated) AND conparentid = 0
  UNION ALL
  SELECT c.tableoid, c.oid, 0, indrelid, c.xmin, NULL,
    CASE WHEN indrelid NOT IN (TABLE blocked)
      THEN ROW(pg_get_indexdef(c.oid), indisclustered, indisreplident, indisvalid)::text END
  FROM pg_index JOIN pg_class c ON c.oid = indexrelid WHERE indrelid IN (SELECT oid FROM relations)
  UNION ALL
  SELECT tableoid, oid, 0, tgrelid, xmin, NULL,
    CASE WHEN tgrelid NOT IN (TABLE blocked) THEN ROW(pg_get_triggerdef(oid), tgenabled)::text END
  FROM pg_trigger WHERE tgrelid IN (SELECT oid FROM relations) AND (NOT tgisinternal OR tgenabled <> 'O')
  UNION ALL
  SELECT tableoid, oid, 0, ev_class, xmin, NULL,
    CASE WHEN oid NOT IN (TABLE blocked) AND ev_class NOT IN (TABLE blocked)
      THEN ROW(pg_get_ruledef(oid), ev_enabled)::text END
  FROM pg_rewrite WHERE ev_class IN (SELECT oid FROM relations) AND rulename <> '_RETURN'
  UNION ALL
  SELECT tableoid, oid, 0, polrelid, xmin, NULL,
    CASE WHEN oid NOT IN (TABLE blocked) AND polrelid NOT IN (TABLE blocked)
      THEN ROW(polcmd, polpermissive, polroles::regrole[],
        pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid))::text END
  FROM pg_policy
  UNION ALL
  SELECT tableoid, oid, 0, oid, xmin, NULL,
    CASE WHEN oid NOT IN (TABLE blocked) THEN ROW(pg_get_statisticsobjdef(oid), nullif(stxstattarget, -1))::text END
  FROM pg_statistic_ext
  UNION ALL
  SELECT tableoid, oid, 0, oid, xmin, coalesce(typacl, acldefault('T', typowner)),
    ROW(typtype, typowner::regrole, typnotnull, pg_get_expr(typdefaultbin, 0), format_type(typbasetype, typtypmod),
      ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder),
      ARRAY(SELECT conname || pg_get_constraintdef(oid) FROM pg_constraint
            WHERE contypid = t.oid AND contype <> 'n' ORDER BY conname),
      ARRAY(SELECT attname || ' ' || format_type(atttypid, atttypmod) FROM pg_attribute
            WHERE attrelid = typrelid AND NOT attisdropped ORDER BY attnum),
      (SELECT ROW(rngsubtype::regtype, rngsubdiff) FROM pg_range WHERE rngtypid = t.oid))::text
  FROM pg_type t
  WHERE typnamespace IN (SELECT oid FROM spaces) AND (tableoid, oid) NOT IN (TABLE members)
    AND (typtype IN ('e', 'd', 'r', 'p') OR typrelid IN (SELECT oid FROM pg_class WHERE relkind = 'c'))
  UNION ALL
  SELECT tableoid, oid, 0, oid, xmin, coalesce(proacl, acldefault('f', proowner)), ROW(proowner::regrole,
    CASE WHEN prokind <> 'a' AND oid NOT IN (TABLE blocked) THEN pg_get_functiondef(oid) END,
    (SELECT ROW(aggtransfn, aggfinalfn, aggcombinefn, agginitval) FROM pg_aggregate WHERE aggfnoid = p.oid))::text
  FROM pg_proc p WHERE pronamespace IN (SELECT oid FROM spaces) AND (tableoid, oid) NOT IN (TABLE members)
  UNION ALL
  SELECT 'pg_namespace'::regclass, oid, 0, oid, xmin, coalesce(nspacl, acldefault('n', nspowner)),
    nspowner::regrole::text
  FROM spaces
  UNION ALL
  SELECT tableoid, oid, 0, oid, xmin, NULL, ROW(extversion, extnamespace::regnamespace)::text FROM pg_extension
  UNION ALL
  SELECT tableoid, oid, 0, oid, xmin, NULL,
    ROW(pubowner::regrole, puballtables, pubinsert, pubupdate, pubdelete, pubtruncate, pubviaroot)::text
  FROM pg_publication
  UNION ALL
  SELECT tableoid, oid, 0, oid, xmin, NULL, (to_jsonb(p) - '{oid,prpubid,prrelid}'::text[])::text
  FROM pg_publication_rel p
  UNION ALL
  SELECT tableoid, oid, 0, oid, xmin, defaclacl, '' FROM pg_default_acl
  UNION ALL  -- comments on the remaining kinds of object
  SELECT classoid, objoid, 0, objoid, xmin, NULL, '' FROM pg_description
  WHERE objoid >= 16384 AND (classoid, objoid) NOT IN (TABLE members) AND classoid::regclass::text
    ~ '^pg_(am|cast|collation|conversion|event_trigger|foreign_.*|language|largeobject|op.*|transform|ts_.*)$'
)
SELECT 'the ' || named.type || ' ' || named.identity,
  md5(ROW(normalized, ARRAY(SELECT unnest(acl)::text COLLATE "C" ORDER BY 1), description)::text),
  CASE WHEN acl::text ~ 'm[*]?/' THEN md5(ROW(normalized,
    ARRAY(SELECT regexp_replace(unnest(acl)::text, 'm[*]?/', '/') COLLATE "C" ORDER BY 1), description)::text) END,
  id::bigint, parent::bigint, version::text::bigint,
  id NOT IN (TABLE blocked) AND parent NOT IN (TABLE blocked), md5(ROW(version, acl, description)::text), part
FROM objects LEFT JOIN pg_description ON (classoid, objoid, objsubid) = (class, id, part),
  pg_identify_object(class, id, part) AS named,
  LATERAL (SELECT CASE WHEN strpos(definition, 'ARRAY[') = 0 THEN definition ELSE regexp_replace(regexp_replace(
    definition, $$\(('(?:[^']|'')*'::character varying)\)::text$$, '\1', 'g'),
    $$\((ARRAY\[[^]]*::character varying\])\)::text\[\]$$, '\1', 'g') END) AS printed (normalized)
WHERE named.identity IS NOT NULL
"""

# A default counts for its column, and a view's query for the view. Joining this to the objects can take quadratic time.
_REFERENCED_NAMES_QUERY: LiteralString = """
SELECT coalesce(
    CASE classid WHEN 'pg_attrdef'::regclass THEN
      (SELECT ARRAY[adrelid::bigint, adnum] FROM pg_attrdef WHERE oid = objid)
    WHEN 'pg_rewrite'::regclass THEN
      (SELECT ARRAY[ev_class::bigint, 0] FROM pg_rewrite WHERE oid = objid AND rulename = '_RETURN') END,
    ARRAY[objid::bigint, objsubid]),
  sum(hashtextextended(ROW(pg_identify_object(refclassid, refobjid, refobjsubid),
    CASE WHEN refclassid = 'pg_type'::regclass AND classid <> 'pg_class'::regclass THEN ARRAY(
      SELECT enumlabel FROM pg_type t JOIN pg_enum ON enumtypid IN (t.oid, typelem, typbasetype)
      WHERE t.oid = refobjid ORDER BY enumsortorder) END)::text, 0))
FROM pg_depend WHERE objid >= 16384 AND deptype <> 'e' AND classid <> 'pg_type'::regclass GROUP BY 1
"""

_DEPENDENTS_QUERY: LiteralString = """
SELECT coalesce(adrelid, ev_class, objid)::bigint FROM pg_depend
  LEFT JOIN pg_attrdef d ON (d.tableoid, d.oid) = (classid, objid)
  LEFT JOIN pg_rewrite r ON (r.tableoid, r.oid) = (classid, objid)
WHERE refobjid = ANY (%s::oid[])
"""

# A visible row of a transaction in progress is our own. Subtransactions have higher IDs than their parent.
_OWN_VERSIONS_QUERY: LiteralString = """
SELECT version FROM unnest(%s::bigint[]) AS version,
  LATERAL (SELECT (version - txid_current()) & 4294967295) AS d (ahead)
WHERE CASE WHEN ahead < 2147483648 THEN txid_status(txid_current() + ahead) = 'in progress' END
"""

_CATALOG_WRITES_QUERY: LiteralString = """
SELECT relname, pg_stat_get_xact_tuples_inserted(oid), pg_stat_get_xact_tuples_updated(oid),
  pg_stat_get_xact_tuples_deleted(oid)
FROM pg_class WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind = 'r' AND relname <> ALL ('{
  pg_aggregate, pg_attrdef, pg_attribute, pg_class, pg_constraint, pg_default_acl, pg_depend, pg_description, pg_enum,
  pg_extension, pg_index, pg_inherits, pg_init_privs, pg_namespace, pg_partitioned_table, pg_policy, pg_proc,
  pg_publication, pg_publication_rel, pg_range, pg_rewrite, pg_sequence, pg_shdepend, pg_statistic, pg_statistic_ext,
  pg_statistic_ext_data, pg_trigger, pg_type}')
"""


class SchemaChange(FrozenModel):
    """Hashes of an object's definition before and after a script. None means that it did not exist."""

    before: str | None
    after: str | None


class SchemaObject(NamedTuple):
    """An object's definition hash. The other fields only show which transaction changed it, and are not stored.

    Attributes:
        parent: The OID of the table that the object belongs to, or its own.
        version: The `xmin` of its catalog row.
        is_printed: False if another session's lock kept the definition from being read, so that `digest` is useless.
        fingerprint: A hash of the row's version and of the names that the definition refers to.
        column: The number of a table's column, or 0. A view's column is not always listed, so it has none.
    """

    digest: str
    oid: int
    parent: int
    version: int
    is_printed: bool
    fingerprint: str
    column: int


class Writes(NamedTuple):
    """This session's row counters for a table. They show where to look, never that data was restored."""

    inserted: int
    updated: int
    deleted: int

    def count_since(self, earlier: Writes) -> Writes:
        """Return the writes since an earlier reading."""
        return Writes(*(now - then for now, then in zip(self, earlier, strict=True)))


Schema: TypeAlias = dict[str, SchemaObject]
SchemaChanges: TypeAlias = dict[str, SchemaChange]


async def read_schema(cursor: Cursor, recorded: Collection[str]) -> Schema:
    """Return all schema objects by display name. Requires `use_canonical_settings`.

    PostgreSQL 17 added the privilege MAINTAIN, which owners have. An object gets the hash that it had without that
    privilege if only that one is among the `recorded` hashes, as it is after an upgrade.
    """
    names = {tuple(key): hashed for key, hashed in await read_unblocked(cursor, _REFERENCED_NAMES_QUERY)}
    schema: Schema = {}
    for name, digest, old, oid, parent, version, is_printed, row, part in await read_unblocked(
        cursor, _OBJECTS_QUERY
    ):
        selected = old if old in recorded and digest not in recorded else digest
        schema[name] = SchemaObject(
            selected,
            oid,
            parent,
            version,
            is_printed,
            f"{row} {names.get((oid, part))}",
            part if name.startswith("the table column ") else 0,
        )
    return schema


async def read_catalog_writes(cursor: Cursor) -> dict[str, Writes]:
    """Return the writes to the system catalogs that `read_schema` does not cover."""
    await cursor.execute(_CATALOG_WRITES_QUERY)
    return {name: Writes(*counts) for name, *counts in await cursor.fetchall()}


def get_digest(schema: Schema, name: str) -> str | None:
    """Return an object's definition hash, or None if it does not exist.

    Raises:
        NothingHappened: Another session's lock kept the definition from being read.
    """
    if name in schema and not schema[name].is_printed:
        raise NothingHappened(
            f"the migration affects {name}, whose definition cannot be read while another session has an exclusive "
            "lock on a table that it uses. Nothing was changed; the next attempt checks again"
        )
    return schema[name].digest if name in schema else None


def _may_differ(old: SchemaObject | None, new: SchemaObject | None, locked: set[int]) -> bool:
    if old is None or new is None:
        return True
    if old.is_printed and new.is_printed:
        return old.digest != new.digest
    # The other session's lock ended in time for the script to alter the table, which need not show in the fingerprint.
    return old.fingerprint != new.fingerprint or (new.is_printed and new.parent in locked)


async def find_own_changes(
    cursor: Cursor, before: Schema, after: Schema, locked: set[int]
) -> tuple[SchemaChanges, set[str]]:
    """Return the differences that are not known to be other sessions', and those among them that still may be.

    `locked` holds our DDL locks' OIDs. A constraint that is added to a domain, for example, leaves neither such a lock
    nor a new version of the domain's row, whichever session adds it.
    """
    changed = {
        name
        for name in before.keys() | after.keys()
        if _may_differ(before.get(name), after.get(name), locked)
    }
    known = {(entry.oid, entry.version) for entry in before.values()}
    written = [entry for entry in after.values() if (entry.oid, entry.version) not in known]
    await cursor.execute(_OWN_VERSIONS_QUERY, (list({entry.version for entry in written}),))
    own = {version for (version,) in await cursor.fetchall()}
    remaining = {(entry.oid, entry.column) for entry in after.values()}
    foreign = {entry.parent for entry in written if entry.version not in own}
    foreign |= {entry.parent for entry in before.values() if (entry.oid, entry.column) not in remaining}
    ours = locked | {entry.parent for entry in written if entry.version in own}
    foreign -= ours
    await cursor.execute(_DEPENDENTS_QUERY, (list(ours),))
    ours |= {oid for (oid,) in await cursor.fetchall()}
    entries = before | after
    changes = {
        name: SchemaChange(before=get_digest(before, name), after=get_digest(after, name))
        for name in sorted(changed)
        if entries[name].parent not in foreign
    }
    return changes, {name for name in changes if ours.isdisjoint((entries[name].oid, entries[name].parent))}


def describe_unrestored_objects(changes: SchemaChanges, digests: dict[str, str]) -> list[str]:
    """Describe the objects whose hashes differ from those before the changes. A table stands for its columns."""
    findings = dict[str, str]()
    for name, change in sorted(changes.items()):
        if digests.get(name) == change.before:
            continue
        if change.before is None:
            findings[name] = "still exists"
        elif name in digests:
            findings[name] = "was not restored"
        else:
            findings[name] = "is missing"
    return [
        f"{name} {state}"
        for name, state in findings.items()
        if findings.get(name.replace(" column ", " ", 1).rpartition(".")[0]) != state
    ]
