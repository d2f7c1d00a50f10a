"""A worker whose sagas move money between two databases, one through SQLAlchemy and one through psycopg."""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from datetime import timedelta

from psycopg import AsyncConnection
from psycopg.conninfo import conninfo_to_dict
from psycopg_pool import AsyncConnectionPool
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session
from temporalio import workflow
from temporalio.client import Client
from temporalio.worker import Worker

from rescind import RescindPlugin, Saga
from rescind.recovery import Sweeping
from rescind.sql import undoable_transaction

ACCOUNTS = 20
OPENING_BALANCE = 1_000_000
SCHEMA = f"""
create table accounts (id int primary key, cents int not null check (cents >= 0), last_transfer text);
insert into accounts select id, {OPENING_BALANCE} from generate_series(0, {ACCOUNTS - 1}) as id;
"""
TIMEOUT = timedelta(seconds=20)
_UPDATE = "update accounts set cents = cents + {}, last_transfer = {} where id = {}"
_clients: dict[str, object] = {}


@dataclass
class Entry:
    """A change to an account in the database `east` or `west`."""

    transfer: str
    database: str
    account: int
    cents: int


def book_east(db: Session, entry: Entry) -> None:
    db.execute(text(_UPDATE.format(":cents", ":transfer", ":account")), vars(entry))


def reverse_east(db: Session, entry: Entry) -> None:
    book_east(db, replace(entry, cents=-entry.cents))


async def book_west(db: AsyncConnection, entry: Entry) -> None:
    await db.execute(_UPDATE.format(*["%s"] * 3), [entry.cents, entry.transfer, entry.account])


async def reverse_west(db: AsyncConnection, entry: Entry) -> None:
    await book_west(db, replace(entry, cents=-entry.cents))


STEPS = {
    "east": undoable_transaction(
        lambda: _clients["east"], book_east, undo=reverse_east, undo_timeout=TIMEOUT, detect_conflicts=False
    ),
    "west": undoable_transaction(
        lambda: _clients["west"], book_west, undo=reverse_west, undo_timeout=TIMEOUT, detect_conflicts=False
    ),
}


@workflow.defn(sandboxed=False)
class Transfer:
    """Books all entries or none."""

    @workflow.run
    async def run(self, entries: list[Entry]) -> None:
        async with Saga() as saga:
            for entry in entries:
                step = STEPS[entry.database].do
                await workflow.execute_activity(step, entry, start_to_close_timeout=TIMEOUT)
            await saga.commit()


async def serve() -> None:
    """Run a worker until it is killed. Statements are not prepared, so that the proxy can read them."""
    east, west = (conninfo_to_dict(os.environ[name]) | {"prepare_threshold": None} for name in STEPS)
    plugin = RescindPlugin(sweeping=Sweeping(every=timedelta(seconds=10)))
    address, namespace = os.environ["TEMPORAL_ADDRESS"], os.environ["TEMPORAL_NAMESPACE"]
    worker = Worker(
        await Client.connect(address, namespace=namespace, plugins=[plugin]),
        task_queue="transfers",
        workflows=[Transfer],
        activities=[activity for step in STEPS.values() for activity in step.activities],
        activity_executor=ThreadPoolExecutor(20),
        max_concurrent_activities=20,
    )
    async with AsyncConnectionPool(kwargs=west, max_size=10, open=False) as pool, worker:
        _clients.update(
            east=create_engine("postgresql+psycopg://", connect_args=east, max_overflow=5), west=pool
        )
        print("polling", flush=True)  # noqa: T201  (the test waits for it)
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(serve())
