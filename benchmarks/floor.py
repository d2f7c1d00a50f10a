"""The least that any ledger costs: one row for each call, which is inserted before the call and updated after it."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Any

from psycopg.types.json import Jsonb
from psycopg_pool import AsyncConnectionPool
from temporalio.worker import ActivityInboundInterceptor, ExecuteActivityInput, Interceptor

from rescind import idempotency_key

_CONNECTIONS = 8
"""As many as the ledger has by default."""

_SCHEMA = 'create table call (key text collate "C" primary key, state text, request jsonb, result jsonb)'


class _RecordCall(ActivityInboundInterceptor):
    def __init__(self, following: ActivityInboundInterceptor, pool: AsyncConnectionPool) -> None:
        super().__init__(following)
        self._pool = pool

    async def execute_activity(self, input: ExecuteActivityInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        key, state, result = idempotency_key(), "failed", None
        async with self._pool.connection() as database:
            await database.execute("insert into call values (%s, 'intended', %s)", [key, Jsonb(input.args)])
        try:
            result, state = await super().execute_activity(input), "applied"
            return result
        finally:
            async with self._pool.connection() as database:
                await database.execute(
                    "update call set state = %s, result = %s where key = %s", [state, Jsonb(result), key]
                )


class _RecordCalls(Interceptor):
    def __init__(self, pool: AsyncConnectionPool) -> None:
        self._pool = pool

    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002  (Temporal's own parameter name)
        return _RecordCall(next, self._pool)


@asynccontextmanager
async def open_floor(dsn: str) -> AsyncGenerator[Interceptor]:
    """Create the table, and yield the interceptor that records a worker's calls in it."""
    pool: AsyncConnectionPool = AsyncConnectionPool(
        dsn, min_size=_CONNECTIONS, kwargs={"autocommit": True}, open=False
    )
    async with pool:
        async with pool.connection() as database:
            await database.execute(_SCHEMA)
        yield _RecordCalls(pool)
