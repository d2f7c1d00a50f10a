"""Reads the catalogs without waiting for tables that other sessions have locked exclusively.

To print a default, constraint, index or view, PostgreSQL takes a shared lock on the tables that it refers to.
"""

from contextlib import suppress
from typing import LiteralString

from psycopg import errors
from psycopg.rows import TupleRow

from rescind.tools.postgres._transaction import Cursor

_MAX_QUICK_READS = 10

# A request that is still waiting blocks a reader too, unless the reader already has a lock on the table.
_BLOCKED_QUERY: LiteralString = """
WITH locked AS (
  SELECT relation FROM pg_locks
  WHERE locktype = 'relation' AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
  GROUP BY 1
  HAVING bool_or(mode = 'AccessExclusiveLock') AND NOT bool_or(pid IS NOT DISTINCT FROM pg_backend_pid())
)
SELECT relation::bigint FROM locked
UNION
SELECT (CASE WHEN rulename = '_RETURN' THEN ev_class ELSE objid END)::bigint
FROM pg_depend LEFT JOIN pg_rewrite r ON (r.tableoid, r.oid) = (classid, objid)
WHERE refclassid = 'pg_class'::regclass AND refobjid IN (TABLE locked)
  AND classid = ANY ('{pg_rewrite, pg_policy, pg_proc, pg_statistic_ext}'::regclass[])
"""


async def read_unblocked(cursor: Cursor, query: LiteralString, **values: object) -> list[TupleRow]:
    """Run a query whose parameter `blocked` lists what it must not print: locked relations, and queries that use them.

    The read is repeated if another session locks or drops an object meanwhile. Its own locks are released afterwards.
    """
    blocked: set[int] = set()

    async def attempt(*, is_quick: bool) -> list[TupleRow]:
        async with cursor.connection.transaction(force_rollback=True):
            if is_quick:
                await cursor.execute("SET LOCAL lock_timeout = '50ms'")
            await cursor.execute(_BLOCKED_QUERY)
            blocked.update(oid for (oid,) in await cursor.fetchall())
            await cursor.execute(query, {**values, "blocked": sorted(blocked)})
            return await cursor.fetchall()

    for _ in range(_MAX_QUICK_READS):
        with suppress(errors.LockNotAvailable, errors.InternalError_, errors.UndefinedTable):
            return await attempt(is_quick=True)
    return await attempt(is_quick=False)
