"""Measure what a step costs the ledger's database: `python -m benchmarks.ledger_capacity [--against REVISION]`.

A real worker runs the manual's saga, so PostgreSQL receives the statements of production, with `fsync=on`. The cost is
the CPU time of all its processes, the growth of the ledger's tables and indexes, and the write-ahead log. The output is
Markdown for docs/performance.md.
"""

import argparse
import asyncio
import os
import secrets
import statistics
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass, replace

import psycopg

from benchmarks.against_release import CHECKOUT, extract_revision
from benchmarks.payments import PaymentInput, Payments, PaymentsWithPivot
from benchmarks.turns import print_table, read_server_cpu_seconds
from benchmarks.variants import (
    TemporalVariant,
    connect_with_plugin,
    run_durable_servers,
    stop_background_work,
)
from benchmarks.workloads import STEP_COUNT

_CONCURRENCY = 16

_READ_SIZES_SQL = """
    select sum(pg_total_relation_size(oid))::float8, (pg_current_wal_insert_lsn() - '0/0')::float8
    from pg_class where relnamespace = 'rescind'::regnamespace and relkind = 'r'"""


@dataclass(frozen=True)
class Load:
    """A row of the table. The note in its requests is random, so that PostgreSQL cannot compress it."""

    title: str
    variant: TemporalVariant
    fails: bool = False
    note_bytes: int = 0


async def measure_step(load: Load, sagas: int, admin: psycopg.Connection, postgres_pid: int) -> list[float]:
    """Return the CPU seconds, stored bytes and logged bytes per step."""
    slots = asyncio.Semaphore(_CONCURRENCY)

    async def run_saga() -> None:
        note = secrets.token_urlsafe(load.note_bytes * 3 // 4)
        async with slots:
            await load.variant.run_saga(PaymentInput(seconds=0, fails=load.fails, note=note))

    print(f"{load.title}: {sagas} sagas", file=sys.stderr)
    [sizes] = admin.execute(_READ_SIZES_SQL)
    before = [read_server_cpu_seconds(postgres_pid), *sizes]
    await asyncio.gather(*(run_saga() for _ in range(sagas)))
    after = [read_server_cpu_seconds(postgres_pid), *admin.execute(_READ_SIZES_SQL).fetchall()[0]]
    return [(end - start) / (sagas * STEP_COUNT) for start, end in zip(before, after, strict=True)]


def _build_row(load: Load, costs: Sequence[Sequence[float]]) -> list[str]:
    rates = sorted(1 / cpu_seconds for cpu_seconds, _, _ in costs)
    _, stored, logged = map(statistics.mean, zip(*costs, strict=True))
    rate = f"{statistics.median(rates):.0f} ({rates[0]:.0f} to {rates[-1]:.0f})"
    return [load.title, rate, f"{stored / 1000:.1f} kB", f"{logged / 1000:.1f} kB"]


async def print_costs(postgres_pid: int, sagas: int, rounds: int) -> None:
    """Let the loads take turns, after a warm-up in which the connections compile the ledger's functions."""
    client = await connect_with_plugin()
    plain = TemporalVariant("payments", client, Payments)
    with_pivot = TemporalVariant("pivot", client, PaymentsWithPivot)
    loads = [
        Load("Committed", plain),
        Load("Rolled back", plain, fails=True),
        Load("With a pivot", with_pivot),
        Load("With a lock", replace(plain, lock=True)),
        Load("With requests of 10 kB", plain, note_bytes=10_000),
    ]
    with psycopg.connect(os.environ["RESCIND_LEDGER_ADMIN_DSN"], autocommit=True) as admin:
        async with plain.run_worker(), with_pivot.run_worker():
            samples = [
                [await measure_step(load, count, admin, postgres_pid) for load in loads]
                for count in (min(sagas, _CONCURRENCY), *[sagas] * rounds)
            ]
        print(f"PostgreSQL {admin.info.server_version // 10_000}, {rounds} rounds of {sagas} sagas.\n")
    header = ["Saga", "Steps per CPU second", "Stored per step", "Logged per step"]
    print_table(header, map(_build_row, loads, zip(*samples[1:], strict=True), strict=True))


def main() -> None:
    """Start temporary servers and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", metavar="REVISION", help="then measure this git revision")
    parser.add_argument("--sagas", type=int, default=_CONCURRENCY, help="sagas of each load in a round")
    parser.add_argument("--rounds", type=int, default=4)
    options = parser.parse_args()
    with run_durable_servers() as servers:
        stop_background_work()
        asyncio.run(print_costs(servers["PostgreSQL"], options.sagas, options.rounds))
    if options.against:
        print(options.against, flush=True)
        sizes = [f"--sagas={options.sagas}", f"--rounds={options.rounds}"]
        with extract_revision(options.against) as tree:
            command = [sys.executable, "-m", "benchmarks.ledger_capacity", *sizes]
            subprocess.run(command, cwd=tree, env=os.environ | {"PYTHONPATH": str(CHECKOUT)}, check=True)


if __name__ == "__main__":
    main()
