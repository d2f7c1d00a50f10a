"""Applies a database change and its marker in one transaction with a server-side deadline.

The marker is a view named after the call key, with the result as its comment. A table would join a FOR ALL TABLES
publication and break subscribers that lack it. Readers and writers hold an advisory lock on the key, so a missing
marker is observed only when no attempt's transaction is open.

The first call creates the marker schema, and removing the last marker drops it, so an undo leaves no trace. A marker
table created in advance, for a role that cannot create schemas, is used and never dropped. A table created by an
earlier version is read, and dropped once it is empty.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from typing import Any, LiteralString, TypeAlias

import psycopg
from psycopg import sql
from psycopg.rows import TupleRow
from pydantic import BaseModel

from rescind import Absent, Applied, Grade, Restoration, Result, Retries, Unknown, time_left
from rescind.evidence import Conflict, NothingHappened, Refused
from rescind.evidence._url_passwords import mask_url_password
from rescind.evidence.postgres import proves_uncommitted
from rescind.tools._settings import settings
from rescind.tools.postgres._event_triggers import read_event_triggers, suspend_new_event_triggers

Cursor: TypeAlias = psycopg.AsyncCursor[TupleRow]
Connection: TypeAlias = psycopg.AsyncConnection[TupleRow]

# Stored and compared.
AUTO_CREATED_COMMENT: LiteralString = "Made by Rescind when it was needed; dropped when it is empty."
# The values are arbitrary, but no other program may use them.
_SCHEMA_CREATION_LOCK_ID = 7_235_129_006
_MARKERS_LOCK_ID = 7_235_129_007
_CLEANUP_LOCK_TIMEOUT_SECONDS = 2.0
_LOCK_TIMEOUT_SECONDS = 1.0
"""Kept short because all later queries on the table, including reads, queue behind the lock request."""

LOCK_RETRIES = Retries(maximum_attempts=8, maximum_interval=timedelta(seconds=4))
"""Many short attempts to lock a busy table, so that other queries can run in between."""
_REPORTING_RESERVE_SECONDS = 2.0
"""The server ends the transaction this long before the attempt's timeout, so that the failure can be reported."""

# Query the catalogs directly: to_regclass uses a cache that is not refreshed after waiting for an advisory lock.
_MARKER_TABLE_QUERY: LiteralString = """
SELECT obj_description(c.oid, 'pg_class') IS NOT DISTINCT FROM %s
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE n.nspname = 'rescind_marks' AND c.relname = 'rescind_effects'
"""

_MARKER_VIEW_QUERY: LiteralString = """
SELECT obj_description(c.oid, 'pg_class') FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE n.nspname = 'rescind_marks' AND c.relname = %s AND c.relkind = 'v'
"""

# A restored dump has OIDs in another order and one xmin, so the times that migrations record take precedence.
_LATER_MARKERS_QUERY: LiteralString = """
WITH markers AS (
  SELECT oid, relname, text, substring(text FROM '"applied_at":([0-9]+)')::bigint AS at
  FROM pg_class, obj_description(oid, 'pg_class') AS text
  WHERE relnamespace = 'rescind_marks'::regnamespace AND relkind = 'v'
)
SELECT later.relname, later.text FROM markers own, markers later
WHERE own.relname = %s AND coalesce(later.at > own.at, later.oid > own.oid) ORDER BY later.oid DESC
"""

_LATER_MARKER_ROWS_QUERY: LiteralString = """
SELECT later.key, later.effect::text FROM rescind_marks.rescind_effects own, rescind_marks.rescind_effects later
WHERE own.key = %s AND coalesce(
  (later.effect::jsonb #>> '{trial,applied_at}')::bigint > (own.effect::jsonb #>> '{trial,applied_at}')::bigint,
  age(later.xmin) BETWEEN 0 AND age(own.xmin) - 1)
ORDER BY age(later.xmin)
"""

_SEARCH_MARKERS_QUERY: LiteralString = """
SELECT text FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace, obj_description(c.oid, 'pg_class') AS text
WHERE nspname = 'rescind_marks' AND relkind = 'v' AND strpos(text, to_json(%s::text)::text) > 0 ORDER BY relname
"""

_SEARCH_MARKER_ROWS_QUERY: LiteralString = """
SELECT effect::text FROM rescind_marks.rescind_effects WHERE strpos(effect::text, to_json(%s::text)::text) > 0
ORDER BY key
"""

_MARKER_SCHEMA_QUERY: LiteralString = """
SELECT obj_description(n.oid, 'pg_namespace') IS NOT DISTINCT FROM %s,
  EXISTS (SELECT FROM pg_class c WHERE c.relnamespace = n.oid AND c.relkind = 'v')
FROM pg_namespace n WHERE n.nspname = 'rescind_marks'
"""

_SET_TIMEOUTS_QUERY: LiteralString = """
SELECT set_config(name, value, true) FROM (VALUES
    ('statement_timeout', %(ms)s), ('idle_in_transaction_session_timeout', %(ms)s), ('lock_timeout', %(lock)s),
    ('transaction_timeout', %(total)s), ('standard_conforming_strings', 'on')
) AS limits (name, value)
WHERE name IN (SELECT name FROM pg_settings)
"""

# Otherwise COMMIT returns before the change is on disk, and a crash could bring back what was reported as undone.
_REQUIRE_FLUSH_QUERY: LiteralString = """
SELECT set_config('synchronous_commit', 'local', true) WHERE current_setting('synchronous_commit') = 'off'
"""

# The shared lock prevents the marker table from being dropped during the transaction.
_ACQUIRE_LOCKS_QUERY: LiteralString = """
SELECT pg_advisory_xact_lock(hashtextextended(%s, 0)), pg_advisory_xact_lock_shared(%s)
"""


async def apply_once[ResultT: Result](
    database: str, key: str, tool: str, model: type[ResultT], change: Callable[[Cursor], Awaitable[ResultT]]
) -> ResultT:
    """Apply the change and write its marker in one transaction, or return the result of an earlier attempt.

    Raises:
        Refused, NothingHappened: The transaction was rolled back.
        psycopg.Error: The outcome of the commit is unknown.
    """
    async with _open_locked_transaction(database, key) as cursor:
        if result := await _read_marker(cursor, key, model):
            return result
        triggers = await read_event_triggers(cursor)
        result = await change(cursor)
        if result.changed:
            async with suspend_new_event_triggers(cursor, triggers):
                await _write_marker(cursor, key, tool, result)
        return result


async def undo_once[ResultT: Result](
    database: str,
    key: str,
    model: type[ResultT],
    undo: Callable[[Cursor, ResultT], Awaitable[Restoration]],
    check_unmarked: Callable[[Cursor], Awaitable[Restoration]],
) -> Restoration:
    """Undo the change and remove its marker in one transaction. Without a marker, only `check_unmarked` runs.

    Raises:
        Conflict: The affected objects were modified after the step. Nothing was changed.
    """
    async with _open_locked_transaction(database, key) as cursor:
        if (result := await _read_marker(cursor, key, model)) is None:
            restoration = await check_unmarked(cursor)
        else:
            restoration = await undo(cursor, result)
            await _remove_marker(cursor, key)
    try:
        leftover = await _drop_marker_schema_if_empty(database)
    except NothingHappened, Refused:  # the next attempt must know that this one may have removed the marker
        raise ConnectionError(f"the undo was committed, but {database!r} then refused a connection") from None
    return Restoration.equivalent(leftover) if leftover and restoration.grade is Grade.EXACT else restoration


async def look_up_outcome[ResultT: Result](
    database: str, key: str, model: type[ResultT]
) -> Applied[ResultT] | Absent | Unknown:
    """Wait for any attempt's open transaction, then report from the marker whether the call was applied."""
    async with open_read_only(database, key) as cursor:
        if (await fetch_one(cursor, "SELECT pg_is_in_recovery()"))[0]:
            return Unknown(why=f"the database {database!r} is a standby and may be out of date")
        result = await _read_marker(cursor, key, model)
        return Absent() if result is None else Applied[model](result=result)  # type: ignore[valid-type]


def reads_marker[LookupT](lookup: LookupT) -> LookupT:
    """Tell the engine that this lookup cannot see a manual undo."""
    vars(lookup)["rescind_reads_marker"] = True
    return lookup


async def replace_marker(cursor: Cursor, key: str, tool: str, marker: Result) -> None:
    """Rewrite another step's marker, unless that step's undo has removed it meanwhile."""
    await cursor.execute(_ACQUIRE_LOCKS_QUERY, (key, _MARKERS_LOCK_ID))
    if await _read_marker(cursor, key, type(marker)):
        await _remove_marker(cursor, key)
        await _write_marker(cursor, key, tool, marker)


@asynccontextmanager
async def open_read_only(database: str, key: str = "") -> AsyncGenerator[Cursor]:
    """Open a transaction in which the server rejects every write. With a key, wait for that call's attempts first."""
    async with _open_locked_transaction(database, key) as cursor:
        # A pooler may send BEGIN READ ONLY to a standby.
        await cursor.execute("SELECT set_config('transaction_read_only', 'on', true)")
        yield cursor


async def read_marker_transaction_id(cursor: Cursor, key: str) -> str:
    """Return the ID of the transaction that wrote an existing marker."""
    view = (
        "SELECT xmin::text FROM pg_class WHERE relnamespace = 'rescind_marks'::regnamespace AND relname = %s"
    )
    row = "SELECT xmin::text FROM rescind_marks.rescind_effects WHERE key = %s"
    return str((await _fetch_optional(cursor, view, key) or await fetch_one(cursor, row, (key,)))[0])


async def read_later_markers[MarkerT: BaseModel](
    cursor: Cursor, key: str, model: type[MarkerT]
) -> dict[str, MarkerT]:
    """Return the markers that were written after this existing one and that `model` can read, by key, newest first."""
    is_view = await _fetch_optional(cursor, _MARKER_VIEW_QUERY, key) is not None
    await cursor.execute(_LATER_MARKERS_QUERY if is_view else _LATER_MARKER_ROWS_QUERY, (key,))
    markers: dict[str, MarkerT] = {}
    for other, text in await cursor.fetchall():
        with suppress(ValueError):
            markers[other] = model.model_validate_json(text)
    return markers


async def search_markers[MarkerT: BaseModel](
    cursor: Cursor, value: str, model: type[MarkerT]
) -> list[MarkerT]:
    """Return the markers that contain this string value and that `model` can read."""
    rows = await (await cursor.execute(_SEARCH_MARKERS_QUERY, (value,))).fetchall()
    if await _fetch_optional(cursor, _MARKER_TABLE_QUERY, AUTO_CREATED_COMMENT) is not None:
        rows += await (await cursor.execute(_SEARCH_MARKER_ROWS_QUERY, (value,))).fetchall()
    markers: list[MarkerT] = []
    for (text,) in rows:
        with suppress(ValueError):
            markers.append(model.model_validate_json(text))
    return markers


async def limit_to_attempt(cursor: Cursor) -> None:
    """Make the server end the transaction before the attempt's timeout, and keep its waits for locks short."""
    seconds = _get_seconds_left()
    await _set_timeouts(cursor, seconds, min(_LOCK_TIMEOUT_SECONDS, seconds * 0.8))


def format_database_error(error: psycopg.Error) -> str:
    """Return the server's message, and the script's line if it was added as a note."""
    return " ".join([error.diag.message_primary or str(error).strip(), *getattr(error, "__notes__", ())])


async def fetch_one(
    cursor: Cursor, query: LiteralString | sql.Composed, values: tuple[Any, ...] = ()
) -> TupleRow:
    """Return the row of a query that always returns one."""
    await cursor.execute(query, values or None)
    row = await cursor.fetchone()
    if row is None:
        raise LookupError(f"query returned no rows: {query}")
    return row


@asynccontextmanager
async def _open_locked_transaction(database: str, key: str) -> AsyncGenerator[Cursor]:
    """Open a transaction that holds the advisory lock of the key, if any. Commit on success and roll back on error.

    READ COMMITTED is forced, because stricter levels would hide a marker committed while waiting for the lock.
    """
    connection = await _connect_to_database(database)
    async with _close_on_exit(connection), connection.cursor() as cursor:
        try:
            seconds = _get_seconds_left()
            await _set_timeouts(cursor, seconds)
            await cursor.execute(_REQUIRE_FLUSH_QUERY)
            await cursor.execute(_ACQUIRE_LOCKS_QUERY, (key or None, _MARKERS_LOCK_ID))
            await cursor.execute(
                "SELECT set_config('lock_timeout', %s, true)",
                (f"{int(min(_LOCK_TIMEOUT_SECONDS, seconds * 0.8) * 1000)}ms",),
            )
            yield cursor
        except psycopg.Error as error:
            raise _classify_uncommitted_error(database, error) from error
        await connection.commit()


def _get_seconds_left() -> float:
    return max(0.1, time_left() - _REPORTING_RESERVE_SECONDS)


async def _connect_to_database(database: str) -> Connection:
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
        error.args = (mask_url_password(str(error), dsn),)
        raise _classify_uncommitted_error(database, error) from error
    await connection.set_isolation_level(psycopg.IsolationLevel.READ_COMMITTED)
    return connection


@asynccontextmanager
async def _close_on_exit(connection: Connection) -> AsyncGenerator[None]:
    try:
        yield
    finally:
        await connection.close()


async def _set_timeouts(cursor: Cursor, seconds: float, lock_seconds: float | None = None) -> None:
    """Make the server end the transaction after `seconds`, even if this process is suspended.

    Before PostgreSQL 17 there is no transaction timeout, so the limit applies to each statement and idle period.
    """
    timeout_ms = int(seconds * 1000)
    lock_ms = int((lock_seconds or seconds * 0.8) * 1000)
    # An error in a savepoint stops the transaction timer, and the other two timers run only if they are shorter.
    limits = {"ms": f"{timeout_ms}ms", "total": f"{timeout_ms + 1}ms", "lock": f"{lock_ms}ms"}
    await cursor.execute(_SET_TIMEOUTS_QUERY, limits)


def _classify_uncommitted_error(database: str, error: psycopg.Error) -> Exception:
    evidence = proves_uncommitted(error)
    detail = format_database_error(error)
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


async def _read_marker[ResultT: Result](cursor: Cursor, key: str, model: type[ResultT]) -> ResultT | None:
    if (view := await _fetch_optional(cursor, _MARKER_VIEW_QUERY, key)) is not None:
        return model.model_validate_json(view[0])
    if await _fetch_optional(cursor, _MARKER_TABLE_QUERY, AUTO_CREATED_COMMENT) is None:
        return None
    row = await _fetch_optional(
        cursor, "SELECT effect::text FROM rescind_marks.rescind_effects WHERE key = %s", key
    )
    return None if row is None else model.model_validate_json(row[0])


async def _fetch_optional(cursor: Cursor, query: LiteralString, value: str) -> TupleRow | None:
    await cursor.execute(query, (value,))
    return await cursor.fetchone()


async def _write_marker(cursor: Cursor, key: str, tool: str, result: Result) -> None:
    effect = result.model_dump_json()
    table = await _fetch_optional(cursor, _MARKER_TABLE_QUERY, AUTO_CREATED_COMMENT)
    if table is not None and not table[0]:  # created in advance by an administrator
        row = (key, tool, effect)
        await cursor.execute(
            "INSERT INTO rescind_marks.rescind_effects (key, tool, effect) VALUES (%s, %s, %s)", row
        )
        return
    try:
        if await _fetch_optional(cursor, _MARKER_SCHEMA_QUERY, AUTO_CREATED_COMMENT) is None:
            await cursor.execute("SELECT pg_advisory_xact_lock(%s)", (_SCHEMA_CREATION_LOCK_ID,))
        if await _fetch_optional(cursor, _MARKER_SCHEMA_QUERY, AUTO_CREATED_COMMENT) is None:
            await cursor.execute("CREATE SCHEMA rescind_marks")
            comment = sql.SQL("COMMENT ON SCHEMA rescind_marks IS {}")
            await cursor.execute(comment.format(sql.Literal(AUTO_CREATED_COMMENT)))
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


async def _remove_marker(cursor: Cursor, key: str) -> None:
    if await _fetch_optional(cursor, _MARKER_VIEW_QUERY, key) is not None:
        await cursor.execute(sql.SQL("DROP VIEW {}").format(sql.Identifier("rescind_marks", key)))
    else:
        await cursor.execute("DELETE FROM rescind_marks.rescind_effects WHERE key = %s", (key,))


async def _drop_marker_schema_if_empty(database: str) -> str | None:
    """Drop the automatically created marker schema if it is empty. If that fails, describe what remains."""
    connection = await _connect_to_database(database)
    async with _close_on_exit(connection), connection.cursor() as cursor:
        try:
            await _set_timeouts(cursor, time_left(), min(_CLEANUP_LOCK_TIMEOUT_SECONDS, time_left() / 2))
            await cursor.execute("SELECT pg_advisory_xact_lock(%s)", (_MARKERS_LOCK_ID,))
            legacy_table = await _fetch_optional(cursor, _MARKER_TABLE_QUERY, AUTO_CREATED_COMMENT)
            if legacy_table is not None and legacy_table[0]:
                await cursor.execute("LOCK TABLE rescind_marks.rescind_effects IN ACCESS EXCLUSIVE MODE")
                if (await fetch_one(cursor, "SELECT EXISTS (SELECT FROM rescind_marks.rescind_effects)"))[0]:
                    return None
                await cursor.execute("DROP TABLE rescind_marks.rescind_effects")
            schema = await _fetch_optional(cursor, _MARKER_SCHEMA_QUERY, AUTO_CREATED_COMMENT)
            is_auto_created, has_markers = schema or (False, False)
            if not has_markers and (is_auto_created or (legacy_table is not None and legacy_table[0])):
                await cursor.execute("DROP SCHEMA rescind_marks")
            await connection.commit()
        except psycopg.Error:
            return (
                "the schema rescind_marks remains because another call is using it; that call's undo drops it"
            )
    return None
