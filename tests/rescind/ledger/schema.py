"""Describes a ledger's schema from PostgreSQL's catalogues, so that two ledgers can be compared."""

import psycopg

_PRIVILEGES = "array(select item::text from unnest({}) as item order by 1)"

_RELATIONS = "(select * from pg_class where relnamespace = 'rescind'::regnamespace) as c"

_RELATION_ACL = (
    """coalesce(relacl, acldefault((case relkind when 'S' then 's' else 'r' end)::"char", relowner))"""
)
_QUERIES = {
    "schema": f"""
        select nspname, row(nspowner::regrole, {_PRIVILEGES.format("nspacl")})
        from pg_namespace where nspname = 'rescind'""",
    # pg_dump omits privileges that equal the default, which is stored as null.
    "relation": f"""
        select relname, row(relkind, relpersistence, relowner::regrole, reloptions, relrowsecurity,
            {_PRIVILEGES.format(_RELATION_ACL)})
        from {_RELATIONS}""",
    # The position counts, because some functions build rows without naming the columns.
    "column": f"""
        select relname || '.' || attname, row(
            rank() over (partition by relname order by attnum), format_type(atttypid, atttypmod),
            attcollation::regcollation, attnotnull, pg_get_expr(adbin, adrelid), attstorage, attoptions, attacl)
        from {_RELATIONS} join pg_attribute on attrelid = c.oid
        left join pg_attrdef on (adrelid, adnum) = (attrelid, attnum)
        where relkind in ('r', 'v') and attnum > 0 and not attisdropped""",
    "constraint": f"""
        select relname || '.' || conname, pg_get_constraintdef(k.oid)
        from {_RELATIONS} join pg_constraint as k on conrelid = c.oid""",
    "index": f"""
        select relname, row(pg_get_indexdef(oid), indisvalid) from {_RELATIONS} join pg_index on indexrelid = c.oid""",
    "view": f"select relname, pg_get_viewdef(oid) from {_RELATIONS} where relkind = 'v'",
    "sequence": f"""
        select relname, row(seqtypid, seqstart, seqincrement, seqmin, seqmax, seqcache, seqcycle)
        from {_RELATIONS} join pg_sequence on seqrelid = c.oid""",
    "trigger": f"""
        select relname || '.' || tgname, row(pg_get_triggerdef(t.oid), tgenabled)
        from {_RELATIONS} join pg_trigger as t on tgrelid = c.oid where not tgisinternal""",
    # Only an upgraded ledger has `begin`, for the workers of 0.12.0.
    "function": f"""
        select oid::regprocedure, row(pg_get_functiondef(oid), proowner::regrole, {_PRIVILEGES.format("proacl")})
        from pg_proc where pronamespace = 'rescind'::regnamespace and proname <> 'begin'""",
}


def describe_schema(dsn: str) -> dict[str, str]:
    """Return the definition, owner and privileges of each object, by its kind and name."""
    with psycopg.connect(dsn) as connection:
        connection.execute("set search_path = rescind")
        return {
            f"{kind} {name}": definition
            for kind, query in _QUERIES.items()
            for name, definition in connection.execute(
                f"select name::text, definition::text from ({query}) as object (name, definition)".encode()
            )
        }


def list_differences(first: dict[str, str], second: dict[str, str]) -> list[str]:
    """Return the objects that differ, or that only one of two schemas has."""
    return sorted(name for name in first.keys() | second.keys() if first.get(name) != second.get(name))
