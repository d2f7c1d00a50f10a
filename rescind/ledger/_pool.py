"""A connection pool that runs prepared statements directly on libpq."""

from __future__ import annotations

import asyncio
import select
from collections.abc import Sequence
from typing import Any, Self

import psycopg
from psycopg.pq import DiagnosticField, ExecStatus
from psycopg.pq.abc import PGresult

from rescind.ledger._errors import LedgerUnavailable

AsyncPgConnection = psycopg.AsyncConnection[tuple[object, ...]]

_CONNECT_OPTIONS: dict[str, Any] = {"connect_timeout": 5, "keepalives_idle": 15, "tcp_user_timeout": 15_000}

_SESSION_SETTINGS_SQL = (
    "set statement_timeout = '10s'; set lock_timeout = '8s'; set idle_in_transaction_session_timeout = '30s';"
    "set default_transaction_isolation = 'read committed'; set timezone = 'UTC'; set client_encoding = 'UTF8'"
)


class StatementError(Exception):
    """A statement failed.

    Attributes:
        text: The message from the server or the client library.
        sqlstate: The server's error code, which implies a rollback. None if the connection was lost, in which case the
            statement may or may not have run.
        detail: The server's detail message.
    """

    def __init__(self, text: str, sqlstate: str | None = None, detail: str = "") -> None:
        super().__init__(text)
        self.text, self.sqlstate, self.detail = text, sqlstate, detail


class PooledConnection:
    """A connection whose socket stays registered with the event loop.

    It uses psycopg's libpq wrapper instead of cursors. A ledger statement returns a single text value, and a cursor's
    conversions and per-wait event loop registration cost more than all the other work of the client.
    """

    def __init__(self, connection: AsyncPgConnection) -> None:
        self._connection, self._pg = connection, connection.pgconn
        self._loop = asyncio.get_running_loop()
        self._socket = self._pg.socket
        self._prepared_names: dict[str, bytes] = {}
        self._results: list[PGresult] = []
        self._response: asyncio.Future[list[PGresult]] | None = None
        self._writing = self._closed = False
        self._poll = select.poll()
        self._poll.register(self._socket, select.POLLIN)
        self._loop.add_reader(self._socket, self._on_readable)

    @classmethod
    async def connect(cls, dsn: str) -> Self:
        """Open a connection or raise psycopg.OperationalError. Nothing leaks on failure or cancellation."""
        connection = await AsyncPgConnection.connect(dsn, autocommit=True, **_CONNECT_OPTIONS)
        try:
            await connection.execute(_SESSION_SETTINGS_SQL, prepare=False)
        except BaseException:
            await connection.close()
            raise
        return cls(connection)

    @property
    def is_usable(self) -> bool:
        """Whether the connection is open and has no unsolicited input, which means that the server is closing it."""
        return not self._closed and not self._poll.poll(0)

    async def execute(self, statement: str, values: Sequence[bytes | None]) -> bytes | None:
        """Run a statement with text parameters in its own transaction and return its single value.

        Cancellation closes the connection and leaves the outcome unknown. Raises `StatementError` on failure.
        """
        name = self._prepared_names.get(statement)
        try:
            if name is None:
                name = b"rescind-%d" % len(self._prepared_names)
                self._pg.send_prepare(name, statement.encode())
                await self._await_result()
                self._prepared_names[statement] = name
            self._pg.send_query_prepared(name, values)
        except psycopg.Error as error:
            self.close()
            raise StatementError(str(error)) from error
        return (await self._await_result()).get_value(0, 0)

    def close(self) -> None:
        """Close the connection. The server still completes a running statement."""
        if not self._closed:
            self._closed = True
            self._loop.remove_reader(self._socket)
            self._loop.remove_writer(self._socket)
            self._pg.finish()

    async def _await_result(self) -> PGresult:
        self._results = []
        self._response = self._loop.create_future()
        self._flush_output()
        try:
            results = await self._response
        except asyncio.CancelledError:
            self.close()
            raise
        finally:
            self._response = None
        # The commit comes after the statement's own result, and may fail too.
        if results[-1].status == ExecStatus.FATAL_ERROR:
            raise _to_statement_error(results[-1])
        return results[0]

    def _flush_output(self) -> None:
        try:
            waiting = bool(self._pg.flush())
        except psycopg.Error as error:
            self._on_connection_lost(error)
            return
        if waiting and not self._writing:
            self._loop.add_writer(self._socket, self._flush_output)
        elif self._writing and not waiting:
            self._loop.remove_writer(self._socket)
        self._writing = waiting

    def _on_readable(self) -> None:
        if self._response is None:
            self.close()
            return
        try:
            self._pg.consume_input()
            while not self._pg.is_busy():
                result = self._pg.get_result()
                if result is None:
                    self._deliver_results()
                    return
                self._results.append(result)
        except psycopg.Error as error:
            self._on_connection_lost(error)

    def _deliver_results(self) -> None:
        if self._response and not self._response.done():
            self._response.set_result(self._results)

    def _on_connection_lost(self, error: psycopg.Error) -> None:
        """Close a broken connection, preferring an error that the server sent before it broke."""
        self.close()
        if self._results and self._results[-1].status == ExecStatus.FATAL_ERROR:
            self._deliver_results()
        elif self._response and not self._response.done():
            self._response.set_exception(StatementError(str(error)))


def _to_statement_error(result: PGresult) -> StatementError:
    def field(code: DiagnosticField) -> str:
        return (result.error_field(code) or b"").decode(errors="replace")

    text = field(DiagnosticField.MESSAGE_PRIMARY) or result.get_error_message()
    sqlstate = field(DiagnosticField.SQLSTATE) or None
    return StatementError(text, sqlstate, field(DiagnosticField.MESSAGE_DETAIL))


ACQUIRE_TIMEOUT_SECONDS = 5.0

_RECONNECT_DELAY_SECONDS = 0.2


class ConnectionPool:
    """A pool of up to `max_size` connections, opened on demand and reused in LIFO order."""

    def __init__(self, dsn: str, max_size: int) -> None:
        self._dsn = dsn
        self._slots = asyncio.Semaphore(max_size)
        self._idle: list[PooledConnection] = []
        self._closed = False

    async def acquire(self, *, wait_seconds: float = ACQUIRE_TIMEOUT_SECONDS) -> PooledConnection:
        """Return a connection for one statement. The caller must release it.

        Raises:
            LedgerUnavailable: No connection became available in time. Nothing was sent.
        """
        if not self._slots.locked():
            await self._slots.acquire()
            if session := self._pop_usable():
                return session
            self._slots.release()
        last_error: list[str] = []
        try:
            async with asyncio.timeout(wait_seconds):
                return await self._wait_for_connection(last_error)
        except TimeoutError:
            raise LedgerUnavailable(
                f"No connection to the ledger was available within {wait_seconds:g} "
                f"seconds{''.join(f' ({reason})' for reason in last_error)}. The statement was not sent and is safe "
                "to retry.",
                ran=False,
            ) from None

    def release(self, session: PooledConnection) -> None:
        """Return a connection to the pool, or close it if the pool is closed."""
        if self._closed:
            session.close()
        else:
            self._idle.append(session)
        self._slots.release()

    def close(self) -> None:
        """Close idle connections now and the others when they are released."""
        self._closed = True
        self.close_idle()

    def close_idle(self) -> None:
        """Close idle connections. If the server dropped one connection, the others are probably stale too."""
        while self._idle:
            self._idle.pop().close()

    def _pop_usable(self) -> PooledConnection | None:
        while self._idle:
            session = self._idle.pop()
            if session.is_usable:
                return session
            session.close()
        return None

    async def _wait_for_connection(self, last_error: list[str]) -> PooledConnection:
        await self._slots.acquire()
        try:
            return self._pop_usable() or await self._connect_with_retries(last_error)
        except BaseException:
            self._slots.release()
            raise

    async def _connect_with_retries(self, last_error: list[str]) -> PooledConnection:
        while True:
            try:
                return await PooledConnection.connect(self._dsn)
            except psycopg.OperationalError as error:
                last_error[:] = [str(error).strip()]
                await asyncio.sleep(_RECONNECT_DELAY_SECONDS)
