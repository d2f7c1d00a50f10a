"""Applies a database change and its marker in one transaction with a server-side deadline.

The marker is a view named after the call key, with the result as its comment. A table would join a FOR ALL TABLES
publication and break subscribers that lack it. Readers and writers hold an advisory lock on the key, so a missing
marker is observed only when no attempt's transaction is open.

The first call creates the marker schema, and removing the last marker drops it, so an undo leaves no trace. A marker
table created in advance, for a role that cannot create schemas, is used and never dropped. A table created by an
earlier version is read, and dropped once it is empty.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from datetime import timedelta
from typing import Any, LiteralString, TypeAlias, TypeVar

import psycopg
from psycopg import sql
from psycopg.rows import TupleRow

from activities.settings import settings
from rescind import Absent, Applied, Restoration, Result, Retries, Unknown, time_left
from rescind.evidence import Conflict, NothingHappened, Refused
from rescind.evidence.postgres import proves_uncommitted

Cursor: TypeAlias = psycopg.AsyncCursor[TupleRow]
Connection: TypeAlias = psycopg.AsyncConnection[TupleRow]
Made = TypeVar("Made", bound=Result)

# Stored and compared.
ON_DEMAND: LiteralString = "Made by Rescind when it was needed; dropped when it is empty."
_CREATION, _MARKS = 7_235_129_006, 7_235_129_007  # arbitrary, but must be unused by others
_TIDYING_SECONDS = 2.0
_LOCK_SECONDS = 1.0
"""Kept short because all later queries on the table, including reads, queue behind the lock request."""

PATIENCE = Retries(tries=8, longest_wait=timedelta(seconds=4))
"""Many short attempts to lock a busy table, so that other queries can run in between."""
_REPORTING_SECONDS = 2.0
"""The server ends the transaction this long before the attempt's timeout, so that the failure can be reported."""

# Query the catalogs directly: to_regclass uses a cache that is not refreshed after waiting for an advisory lock.
_TABLE: LiteralString = """
SELECT obj_description(c.oid, 'pg_class') IS NOT DISTINCT FROM %s
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE n.nspname = 'rescind_marks' AND c.relname = 'rescind_effects'
"""

_VIEW: LiteralString = """
SELECT obj_description(c.oid, 'pg_class') FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE n.nspname = 'rescind_marks' AND c.relname = %s AND c.relkind = 'v'
"""

_SCHEMA: LiteralString = """
SELECT obj_description(n.oid, 'pg_namespace') IS NOT DISTINCT FROM %s,
  EXISTS (SELECT FROM pg_class c WHERE c.relnamespace = n.oid AND c.relkind = 'v')
FROM pg_namespace n WHERE n.nspname = 'rescind_marks'
"""

_LIMITS: LiteralString = """
SELECT set_config(name, value, true) FROM (VALUES
    ('statement_timeout', %(ms)s), ('idle_in_transaction_session_timeout', %(ms)s), ('lock_timeout', %(lock)s),
    ('transaction_timeout', %(ms)s), ('standard_conforming_strings', 'on')
) AS limits (name, value)
WHERE name IN (SELECT name FROM pg_settings)
"""


# The shared lock prevents the marker table from being dropped during the transaction.
_LOCKS: LiteralString = """
SELECT pg_advisory_xact_lock(hashtextextended(%s, 0)), pg_advisory_xact_lock_shared(%s)
"""


async def once(
    database: str, key: str, tool: str, model: type[Made], change: Callable[[Cursor], Awaitable[Made]]
) -> Made:
    """Apply the change and write its marker in one transaction, or return the result of an earlier attempt.

    Raises:
        Refused, NothingHappened: The transaction was rolled back.
        psycopg.Error: The outcome of the commit is unknown.
    """
    async with _transaction(database, key) as cursor:
        if result := await _mark(cursor, key, model):
            return result
        result = await change(cursor)
        if result.changed:
            await _put_mark(cursor, key, tool, result)
        return result


async def undone(
    database: str, key: str, model: type[Made], undo: Callable[[Cursor, Made], Awaitable[Restoration]]
) -> Restoration:
    """Undo the change and remove its marker in one transaction. Skip the undo if there is no marker.

    Raises:
        Conflict: The affected objects were modified after the step. Nothing was changed.
    """
    async with _transaction(database, key) as cursor:
        result = await _mark(cursor, key, model)
        restoration = Restoration.nothing("the database has no marker for this call")
        if result is not None:
            restoration = await undo(cursor, result)
            await _remove_mark(cursor, key)
    leftover = await _drop_marks_if_empty(database)
    return Restoration.equivalent(leftover) if leftover and result is not None else restoration


async def found(database: str, key: str, model: type[Made]) -> Applied[Made] | Absent | Unknown:
    """Wait for any attempt's open transaction, then report from the marker whether the call was applied."""
    async with _transaction(database, key) as cursor:
        if (await one(cursor, "SELECT pg_is_in_recovery()"))[0]:
            return Unknown(why=f"the database {database!r} is a standby and may be out of date")
        result = await _mark(cursor, key, model)
        return Absent() if result is None else Applied[model](result=result)  # type: ignore[valid-type]


async def one(cursor: Cursor, query: LiteralString | sql.Composed, values: tuple[Any, ...] = ()) -> TupleRow:
    """Return the row of a query that always returns one."""
    await cursor.execute(query, values or None)
    row = await cursor.fetchone()
    if row is None:
        raise LookupError(f"query returned no rows: {query}")
    return row


@asynccontextmanager
async def _transaction(database: str, key: str) -> AsyncGenerator[Cursor]:
    """Open a transaction that holds the key's advisory lock. Commit on success and roll back on error.

    READ COMMITTED is forced, because stricter levels would hide a marker committed while waiting for the lock.
    """
    connection = await _connect(database)
    async with _closing(connection), connection.cursor() as cursor:
        try:
            seconds = max(0.1, time_left() - _REPORTING_SECONDS)
            await _limit(cursor, seconds)
            await cursor.execute(_LOCKS, (key, _MARKS))
            await cursor.execute(
                "SELECT set_config('lock_timeout', %s, true)",
                (f"{int(min(_LOCK_SECONDS, seconds * 0.8) * 1000)}ms",),
            )
            yield cursor
        except psycopg.Error as error:
            raise _rolled_back(database, error) from error
        await connection.commit()


async def _connect(database: str) -> Connection:
    dsn = settings().database(database)
    try:
        connection = await psycopg.AsyncConnection.connect(
            dsn, connect_timeout=max(2, int(time_left())), prepare_threshold=None
        )
    except psycopg.ProgrammingError:
        # Suppress the cause, which contains the connection string and its password.
        raise Refused(
            f"the connection string of the database {database!r} is invalid; fix it in RESCIND_DATABASES and restart "
            "the worker"
        ) from None
    except psycopg.Error as error:
        raise _rolled_back(database, error) from error
    await connection.set_isolation_level(psycopg.IsolationLevel.READ_COMMITTED)
    return connection


@asynccontextmanager
async def _closing(connection: Connection) -> AsyncGenerator[None]:
    try:
        yield
    finally:
        await connection.close()


async def _limit(cursor: Cursor, seconds: float, lock_seconds: float | None = None) -> None:
    """Make the server end the transaction after `seconds`, even if this process is suspended.

    Before PostgreSQL 17 there is no transaction timeout, so the limit applies to each statement and idle period.
    """
    timeout_ms, lock_ms = int(seconds * 1000), int((lock_seconds or seconds * 0.8) * 1000)
    await cursor.execute(_LIMITS, {"ms": f"{timeout_ms}ms", "lock": f"{lock_ms}ms"})


def _rolled_back(database: str, error: psycopg.Error) -> Exception:
    evidence = proves_uncommitted(error)
    detail = error.diag.message_primary or str(error).strip()
    message = (
        f"error from the database {database!r}: {detail} (SQLSTATE {error.sqlstate}). Nothing was changed"
    )
    if isinstance(error, psycopg.errors.QueryCanceled | psycopg.errors.TransactionTimeout):
        return Refused(
            f"{message}. The change exceeded the step's timeout. Increase the step's `timeout`, or make the change "
            "manually"
        )
    if isinstance(error, psycopg.errors.LockNotAvailable):
        return NothingHappened(
            f"{message}. Another session is using the table; the next attempt requests the lock again"
        )
    if isinstance(error, psycopg.errors.DependentObjectsStillExist):
        return Conflict(f"{message}. Other objects depend on what this step created")
    return NothingHappened(message) if evidence.try_again else Refused(message)


async def _mark(cursor: Cursor, key: str, model: type[Made]) -> Made | None:
    if (view := await _first(cursor, _VIEW, key)) is not None:
        return model.model_validate_json(view[0])
    if await _first(cursor, _TABLE, ON_DEMAND) is None:
        return None
    row = await _first(cursor, "SELECT effect::text FROM rescind_marks.rescind_effects WHERE key = %s", key)
    return None if row is None else model.model_validate_json(row[0])


async def _first(cursor: Cursor, query: LiteralString, value: str) -> TupleRow | None:
    await cursor.execute(query, (value,))
    return await cursor.fetchone()


async def _put_mark(cursor: Cursor, key: str, tool: str, result: Result) -> None:
    effect, table = result.model_dump_json(), await _first(cursor, _TABLE, ON_DEMAND)
    if table is not None and not table[0]:  # created in advance by an administrator
        row = (key, tool, effect)
        await cursor.execute(
            "INSERT INTO rescind_marks.rescind_effects (key, tool, effect) VALUES (%s, %s, %s)", row
        )
        return
    try:
        if await _first(cursor, _SCHEMA, ON_DEMAND) is None:
            await cursor.execute("SELECT pg_advisory_xact_lock(%s)", (_CREATION,))
        if await _first(cursor, _SCHEMA, ON_DEMAND) is None:
            await cursor.execute("CREATE SCHEMA rescind_marks")
            comment = sql.SQL("COMMENT ON SCHEMA rescind_marks IS {}")
            await cursor.execute(comment.format(sql.Literal(ON_DEMAND)))
        marker = sql.Identifier("rescind_marks", key)
        await cursor.execute(
            sql.SQL("CREATE VIEW {} AS SELECT {}::text AS tool").format(marker, sql.Literal(tool))
        )
        await cursor.execute(sql.SQL("COMMENT ON VIEW {} IS {}").format(marker, sql.Literal(effect)))
    except psycopg.errors.InsufficientPrivilege as error:
        raise Refused(
            "cannot record the marker for this change: the role lacks permission to create the schema rescind_marks "
            "or views in it. Nothing was changed. Ask an administrator to run CREATE SCHEMA rescind_marks "
            "AUTHORIZATION <role> once"
        ) from error


async def _remove_mark(cursor: Cursor, key: str) -> None:
    if await _first(cursor, _VIEW, key) is not None:
        await cursor.execute(sql.SQL("DROP VIEW {}").format(sql.Identifier("rescind_marks", key)))
    else:
        await cursor.execute("DELETE FROM rescind_marks.rescind_effects WHERE key = %s", (key,))


async def _drop_marks_if_empty(database: str) -> str | None:
    """Drop the automatically created marker schema if it is empty. If that fails, describe what remains."""
    connection = await _connect(database)
    async with _closing(connection), connection.cursor() as cursor:
        try:
            await _limit(cursor, time_left(), min(_TIDYING_SECONDS, time_left() / 2))
            await cursor.execute("SELECT pg_advisory_xact_lock(%s)", (_MARKS,))
            legacy_table = await _first(cursor, _TABLE, ON_DEMAND)
            if legacy_table is not None and legacy_table[0]:
                await cursor.execute("LOCK TABLE rescind_marks.rescind_effects IN ACCESS EXCLUSIVE MODE")
                if (await one(cursor, "SELECT EXISTS (SELECT FROM rescind_marks.rescind_effects)"))[0]:
                    return None
                await cursor.execute("DROP TABLE rescind_marks.rescind_effects")
            schema = await _first(cursor, _SCHEMA, ON_DEMAND)
            is_auto_created, has_markers = schema or (False, False)
            if not has_markers and (is_auto_created or (legacy_table is not None and legacy_table[0])):
                await cursor.execute("DROP SCHEMA rescind_marks")
            await connection.commit()
        except psycopg.Error:
            return (
                "the schema rescind_marks remains because another call is using it; that call's undo drops it"
            )
    return None
