"""The database benchmark's workload: one step as an `undoable_transaction`, and with a hand-written key and lookup."""

from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import Any

from psycopg import AsyncConnection
from psycopg_pool import AsyncConnectionPool
from temporalio import activity, workflow

from benchmarks.workloads import PROVIDER_CALLS, WorkloadInput
from rescind import Saga, idempotency_key, undoable
from rescind.evidence import postgres
from rescind.sql import undoable_transaction

ITEMS = 100
SCHEMA = f"""
create table stock (item int primary key, available int not null check (available >= 0));
create table reservations (key text primary key, item int not null references stock, released boolean default false);
insert into stock select item, item * 1000000 from generate_series(0, {ITEMS}) as item;
"""
"""Item 0 is sold out."""

POOL = AsyncConnectionPool(min_size=16, open=False)
"""Serves both steps."""


async def take_item(db: AsyncConnection, item: int) -> None:
    """Take one item from the stock."""
    PROVIDER_CALLS["forward"] += 1
    await db.execute("update stock set available = available - 1 where item = %s", [item])


async def return_item(db: AsyncConnection, item: int) -> None:
    """Put one item back."""
    PROVIDER_CALLS["undo"] += 1
    await db.execute("update stock set available = available + 1 where item = %s", [item])


@activity.defn
async def reserve(item: int) -> str:
    """Take an item, unless this call already has."""
    key = idempotency_key()
    async with POOL.connection() as db:
        inserted = await db.execute(
            "insert into reservations values (%s, %s) on conflict do nothing", [key, item]
        )
        if inserted.rowcount:
            await take_item(db, item)
    return key


async def find_reservation() -> str | None:
    """Return the key of this call's reservation, or None."""
    key = idempotency_key()
    async with POOL.connection() as db:
        found = await db.execute("select from reservations where key = %s and not released", [key])
        return key if found.rowcount else None


@activity.defn
async def release(key: str) -> None:
    """Put a reserved item back, unless it has been."""
    async with POOL.connection() as db:
        released = await db.execute(
            "update reservations set released = true where key = %s and not released returning item", [key]
        )
        if row := await released.fetchone():
            await return_item(db, row[0])


undoable(
    reserve,
    undo=release,
    undo_args=lambda _, key: [key],
    lookup=find_reservation,
    idempotent=True,
    classify_error=postgres.proves,
    system=lambda _: "stock",
)
TRANSACTION = undoable_transaction(POOL, take_item, undo=return_item, detect_conflicts=False)


async def _run_steps(step: Callable[[int], Awaitable[Any]], params: WorkloadInput) -> None:
    async with Saga() as saga:
        for request in params.build_requests():
            item = 0 if request.fails else workflow.random().randint(1, ITEMS)
            await workflow.execute_activity(step, item, start_to_close_timeout=timedelta(seconds=60))
        await saga.commit()


@workflow.defn(sandboxed=False)
class WithOwnKey:
    """The workload with the hand-written step."""

    @workflow.run
    async def run(self, params: WorkloadInput) -> None:
        """Run the steps."""
        await _run_steps(reserve, params)


@workflow.defn(sandboxed=False)
class WithTransaction:
    """The workload with the `undoable_transaction`."""

    @workflow.run
    async def run(self, params: WorkloadInput) -> None:
        """Run the steps."""
        await _run_steps(TRANSACTION.do, params)
