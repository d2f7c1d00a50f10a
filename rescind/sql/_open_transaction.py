"""Opens a transaction on whatever the application passes as its database."""

import inspect
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, cast

import psycopg
from psycopg.rows import tuple_row
from psycopg_pool import AsyncConnectionPool, ConnectionPool

from rescind.evidence import Refused
from rescind.sql._transaction import (
    CLIENTS,
    OTHER_DATABASES,
    Transaction,
    convert_placeholders,
    enter,
    is_django_connection,
    name_type,
    require_kind,
    resolve,
)

_MAX_FACTORY_DEPTH = 5


class _PsycopgTransaction:
    """A transaction block, in which psycopg itself rejects `commit()` and `rollback()`, also in autocommit mode."""

    def __init__(self, db: Any) -> None:
        self.db = db
        self._exit = AsyncExitStack()

    async def begin(self, stack: AsyncExitStack) -> Transaction:
        self._block = await enter(await enter(stack, self._exit), self.db.transaction(force_rollback=True))
        return self

    @property
    def was_ended(self) -> bool:
        return bool(self.db.closed and not self.db.broken)

    was_closed = was_ended

    async def fetch_row(self, statement: str, **parameters: object) -> Sequence[Any] | None:
        # The connection's own factories may use other placeholders or rows.
        kind: Any = psycopg.AsyncCursor if isinstance(self.db, psycopg.AsyncConnection) else psycopg.Cursor
        cursor = kind(self.db, row_factory=tuple_row)
        await resolve(cursor.execute(convert_placeholders(statement), parameters))
        return cast("Sequence[Any] | None", await resolve(cursor.fetchone()))

    async def flush(self) -> None:
        pass

    async def commit(self) -> None:
        self._block.force_rollback = False
        await self._exit.aclose()
        await resolve(self.db.commit())  # the block is only a savepoint if the factory has run a statement


@asynccontextmanager
async def open_transaction(database: object, *, is_async: bool) -> AsyncGenerator[Transaction]:
    """Begin a transaction, and release its connection afterwards."""
    async with AsyncExitStack() as stack:
        yield await _begin(stack, database, is_async=is_async)


async def _begin(stack: AsyncExitStack, source: Any, *, is_async: bool) -> Transaction:
    is_managed = False
    for _ in range(_MAX_FACTORY_DEPTH):
        kind = type(cast("object", source))
        is_async_manager = hasattr(kind, "__aenter__")
        if issubclass(kind, psycopg.Connection | psycopg.AsyncConnection):
            require_kind(source, is_async_client=is_async_manager, is_async=is_async)
            return await _PsycopgTransaction(source if is_managed else await enter(stack, source)).begin(
                stack
            )
        if is_django_connection(source):
            from rescind.sql._django import begin_atomic  # noqa: PLC0415  (optional)

            return begin_atomic(stack, source, is_async=is_async)
        if any(base.__module__.startswith("sqlalchemy.") for base in kind.__mro__):
            from rescind.sql._sqlalchemy import begin_session  # noqa: PLC0415  (an extra)

            if transaction := await begin_session(stack, source, is_async=is_async):
                return transaction
        if issubclass(kind, ConnectionPool | AsyncConnectionPool):
            source = source.connection()
        elif is_async_manager or hasattr(source, "__enter__"):
            require_kind(source, is_async_client=is_async_manager, is_async=is_async)
            manager = source
            source = await enter(stack, source)
            is_managed = True
            if source is manager:  # another driver's connection, which may fail if it is closed twice
                break
        elif callable(source):
            require_kind(
                source, is_async_client=is_async or inspect.iscoroutinefunction(source), is_async=is_async
            )
            source = await resolve(source())
        else:
            break
    raise Refused(
        f"the database gives a {name_type(source)}. Nothing was changed. Pass {CLIENTS}, or a function that returns "
        f"one of them, a new session or a new psycopg connection. {OTHER_DATABASES}"
    )
