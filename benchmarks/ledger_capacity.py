"""Measure what a step costs the ledger's database: `python -m benchmarks.ledger_capacity`.

A real worker runs five-step sagas, so PostgreSQL receives the statements of production, with `fsync=on`. The cost is
the CPU time of all its processes, the growth of the ledger's tables and indexes, and the write-ahead log. The output is
Markdown for docs/performance.md.
"""

import argparse
import asyncio
import os
import secrets
import statistics
import sys
import uuid
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

import psutil
import psycopg
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import Worker

from benchmarks.variants import run_durable_servers
from rescind import Call, Receipt, Repeat, Request, RescindPlugin, Restoration, Result, Saga, Tool
from rescind.ledger import Ledger

STEP_COUNT = 5
_CONCURRENCY = 16
_TASK_QUEUE = f"capacity-{os.getpid()}"

_READ_SIZES_SQL = """
    select sum(pg_total_relation_size(oid))::float8, (pg_current_wal_insert_lsn() - '0/0')::float8
    from pg_class where relnamespace = 'rescind'::regnamespace and relkind = 'r'"""


@dataclass(frozen=True)
class Load:
    """A row of the table."""

    title: str
    request_bytes: int = 100
    commits: bool = True


LOADS = (
    Load("Committed"),
    Load("Rolled back", commits=False),
    Load("Committed, with requests of 10 kB", request_bytes=10_000),
)


class Note(Request):
    """Random text, which PostgreSQL cannot compress."""

    text: str


class Stored(Result):
    """The result of a step."""


@activity.defn
async def store_note(call: Call[Note]) -> Stored:
    """Do nothing, since only the ledger is measured."""
    return Stored()


@activity.defn
async def delete_note(receipt: Receipt[Note, Stored]) -> Restoration:
    """The compensation of `store_note`."""
    return Restoration.exact()


STORE_NOTE = Tool(
    name="benchmark.store_note",
    description="Store a note.",
    forward=store_note,
    compensate=delete_note,
    is_reversible=True,
    repeat=Repeat.DEDUPLICATED,
)


@workflow.defn(sandboxed=False)
class StoreNotes:
    """A saga of ordinary steps."""

    @workflow.run
    async def run(self, note: Note, commits: bool) -> None:  # noqa: FBT001  (workflow arguments are positional)
        """Run the steps, then commit or roll back."""
        async with Saga() as saga:
            for _ in range(STEP_COUNT):
                await saga.step(STORE_NOTE, note)
            await (saga.commit() if commits else saga.rollback())


class Meter:
    """Runs loads and reads their cost from one PostgreSQL server."""

    def __init__(self, client: Client, ledger: Ledger, admin: psycopg.Connection, postgres_pid: int) -> None:
        self._client, self._ledger, self._admin = client, ledger, admin
        self._postgres = psutil.Process(postgres_pid)
        self.postgres_version = admin.info.server_version // 10_000

    async def measure_step(self, load: Load, sagas: int) -> list[float]:
        """Return the CPU seconds, stored bytes and logged bytes per step, including the sweeper's promotion."""
        slots = asyncio.Semaphore(_CONCURRENCY)

        async def run_saga() -> None:
            note = Note(text=secrets.token_urlsafe(load.request_bytes * 3 // 4))
            async with slots:
                await self._client.execute_workflow(
                    StoreNotes.run, args=[note, load.commits], id=str(uuid.uuid4()), task_queue=_TASK_QUEUE
                )

        print(f"{load.title}: {sagas} sagas", file=sys.stderr)
        before = self._read_totals()
        await asyncio.gather(*(run_saga() for _ in range(sagas)))
        await self._promote_sagas()
        totals = zip(before, self._read_totals(), strict=True)
        return [(end - start) / (sagas * STEP_COUNT) for start, end in totals]

    def measure_compacted_size(self) -> float:
        """Rewrite the database without its dead rows, and return the ledger's size in bytes."""
        self._admin.execute("vacuum full")
        [(size, _)] = self._admin.execute(_READ_SIZES_SQL)
        return float(size)

    async def _promote_sagas(self) -> None:
        """Send the statements of a sweep, whose schedule would run at any moment of any load."""
        [(namespace_id,)] = self._admin.execute("select split_part(id, '/', 1) from rescind.saga limit 1")
        for row in await self._ledger.sweep(namespace_id, 5000):
            await self._ledger.promote(row.saga)

    def _read_totals(self) -> list[float]:
        [sizes] = self._admin.execute(_READ_SIZES_SQL)
        cpu_seconds = 0.0
        for process in (self._postgres, *self._postgres.children()):
            with suppress(psutil.NoSuchProcess):
                cpu = process.cpu_times()
                cpu_seconds += cpu.user + cpu.system + cpu.children_user + cpu.children_system
        return [cpu_seconds, *sizes]


@asynccontextmanager
async def open_meter(postgres_pid: int) -> AsyncGenerator[Meter]:
    """Run a worker inside the block, and yield a meter for its ledger."""
    plugin = RescindPlugin([STORE_NOTE], operations=False)
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=[plugin])
    with psycopg.connect(os.environ["RESCIND_LEDGER_ADMIN_DSN"], autocommit=True) as admin:
        async with (
            Worker(client, task_queue=_TASK_QUEUE, workflows=[StoreNotes]),
            Ledger(os.environ["RESCIND_LEDGER_DSN"], connections=1) as ledger,
        ):
            yield Meter(client, ledger, admin, postgres_pid)


async def print_costs(postgres_pid: int, sagas: int, rounds: int) -> None:
    """Let the loads take turns, after a warm-up in which the connections compile the ledger's functions."""
    async with open_meter(postgres_pid) as meter:
        for load in LOADS:
            await meter.measure_step(load, _CONCURRENCY)
        samples = [[await meter.measure_step(load, sagas) for load in LOADS] for _ in range(rounds)]
        print(f"PostgreSQL {meter.postgres_version}, {rounds} rounds of {sagas} sagas.\n")
    print("| Saga | Steps per CPU second | Stored per step | Logged per step |\n| --- | ---: | ---: | ---: |")
    for load, costs in zip(LOADS, zip(*samples, strict=True), strict=True):
        rates = sorted(1 / cpu_seconds for cpu_seconds, _, _ in costs)
        _, stored, logged = map(statistics.mean, zip(*costs, strict=True))
        rate = f"{statistics.median(rates):.0f} ({rates[0]:.0f} to {rates[-1]:.0f})"
        print(f"| {load.title} | {rate} | {stored / 1000:.1f} kB | {logged / 1000:.1f} kB |")


def main() -> None:
    """Start temporary servers and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sagas", type=int, default=48, help="sagas of each load in a round")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with run_durable_servers() as servers:
        asyncio.run(print_costs(servers["PostgreSQL"], options.sagas, options.rounds))


if __name__ == "__main__":
    main()
