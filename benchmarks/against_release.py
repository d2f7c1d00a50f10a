"""Compare the cost of the checkout with that of a git revision: `python -m benchmarks.against_release [REVISION]`.

Each version of the SDK has its own worker process and database, and runs the checkout's workloads: five-step sagas, 16
at a time, with `fsync=on`. The versions take turns, and each ratio compares two turns of the same round.
"""

import argparse
import asyncio
import json
import logging
import os
import random
import statistics
import subprocess
import sys
import tempfile
from collections.abc import AsyncGenerator, Generator, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, aclosing, contextmanager
from pathlib import Path
from typing import TypeAlias

import psutil
import psycopg
from psycopg import sql
from psycopg.conninfo import make_conninfo

from benchmarks import ledger_capacity
from benchmarks.turns import Load, format_range, measure_turn, print_table
from benchmarks.variants import (
    TemporalVariant,
    connect_with_plugin,
    connect_without_plugin,
    run_durable_servers,
)
from benchmarks.workloads import ByHand, WithTools, WithUndoable
from rescind.ledger import install

LAST_RELEASE = "903fea7e"
CHECKOUT = Path(__file__).resolve().parents[1]
_CONCURRENCY = 16
_WARM_UP_ROUNDS = 1

Figures: TypeAlias = dict[str, float]
"""What one turn measured, by the title of its row."""

Row: TypeAlias = tuple[str, str, str, str]


async def measure_storage(postgres_pid: int, rounds: int) -> AsyncGenerator[Figures]:
    """Commit sagas with requests of 100 bytes in each turn. A last turn measures what remains after a vacuum."""
    async with ledger_capacity.open_meter(postgres_pid) as meter:
        empty_size = meter.measure_compacted_size()
        yield {}
        for number in range(-_WARM_UP_ROUNDS, rounds):
            _, stored, logged = await meter.measure_step(ledger_capacity.LOADS[0], _CONCURRENCY)
            figures = {"Bytes stored per committed step": stored, "Bytes logged per committed step": logged}
            yield figures if number >= 0 else {}
        steps = (_WARM_UP_ROUNDS + rounds) * _CONCURRENCY * ledger_capacity.STEP_COUNT
        yield {"Bytes per step after `VACUUM FULL`": (meter.measure_compacted_size() - empty_size) / steps}


async def measure_cpu(postgres_pid: int, rounds: int) -> AsyncGenerator[Figures]:
    """Run one variant in each turn. The figures of committed sagas include their sweep."""
    by_hand = TemporalVariant(f"by-hand-{os.getpid()}", await connect_without_plugin(), ByHand)
    variants = {
        "`Tool`": TemporalVariant(f"tools-{os.getpid()}", await connect_with_plugin(), WithTools),
        "`undoable`": TemporalVariant(f"undoable-{os.getpid()}", await connect_with_plugin(), WithUndoable),
    }
    async with AsyncExitStack() as stack:
        for variant in (by_hand, *variants.values()):
            await stack.enter_async_context(variant.run_worker())
        yield {}
        for number in range(-_WARM_UP_ROUNDS, rounds):
            for outcome, fails in (("committed", False), ("rolled back", True)):
                load = Load(0, fails, _CONCURRENCY)
                [baseline] = (await measure_turn(by_hand, load)).cpu_seconds
                yield {}
                for name, variant in variants.items():
                    worker, postgres = (await measure_turn(variant, load, [postgres_pid])).cpu_seconds
                    figures = {
                        f"PostgreSQL CPU ms per saga, {name}, {outcome}": postgres * 1000,
                        f"Worker CPU ms above hand-written, {name}, {outcome}": (worker - baseline) * 1000,
                    }
                    yield figures if number >= 0 else {}
        yield {"Worker memory after the last round, MB": psutil.Process().memory_info().rss / 1e6}


_MEASUREMENTS = {"storage": measure_storage, "cpu": measure_cpu}


async def serve_turns(measurement: str, postgres_pid: int, rounds: int) -> None:
    """Install this version's ledger, then take one turn for each line of input and print its figures."""
    logging.disable(logging.ERROR)
    await asyncio.to_thread(sys.stdin.readline)
    install(os.environ["RESCIND_LEDGER_ADMIN_DSN"], workers=["rescind_ledger_worker"])
    async with aclosing(_MEASUREMENTS[measurement](postgres_pid, rounds)) as turns:
        async for figures in turns:
            print(json.dumps(figures), flush=True)
            if not await asyncio.to_thread(sys.stdin.readline):
                break


@contextmanager
def extract_revision(revision: str) -> Generator[Path]:
    """Yield a temporary folder with the `rescind` package of a git revision."""
    archive = subprocess.check_output(["git", "archive", revision, "--", "rescind"], cwd=CHECKOUT)
    with tempfile.TemporaryDirectory(prefix="release-") as folder:
        subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
        yield Path(folder)


def create_database(database: str) -> dict[str, str]:
    """Create a database, and return the environment of a process that uses it and the checkout's benchmarks."""
    with psycopg.connect(os.environ["RESCIND_LEDGER_ADMIN_DSN"], autocommit=True) as admin:
        admin.execute(sql.SQL("create database {}").format(sql.Identifier(database)))
    names = ("RESCIND_LEDGER_ADMIN_DSN", "RESCIND_LEDGER_DSN")
    dsns = {name: make_conninfo(os.environ[name], dbname=database) for name in names}
    return os.environ | dsns | {"PYTHONPATH": str(CHECKOUT)}


def start_contestant(tree: Path, database: str, arguments: Sequence[object]) -> subprocess.Popen[str]:
    """Create a database, and start a process that imports `rescind` from the tree and waits for its first turn."""
    return subprocess.Popen(
        [sys.executable, "-m", "benchmarks.against_release", "--serve", json.dumps(arguments)],
        cwd=tree,  # which precedes PYTHONPATH
        env=create_database(database),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )


def take_turn(contestant: subprocess.Popen[str]) -> Figures | None:
    """Return the figures of the contestant's next turn, or None once it has finished."""
    assert contestant.stdout
    print(file=contestant.stdin, flush=True)
    if line := contestant.stdout.readline():
        return dict(json.loads(line))
    if contestant.wait():
        raise RuntimeError("a worker process failed with the error above, so nothing was compared")
    return None


def compare_trees(trees: Sequence[Path], measurement: str, postgres_pid: int, rounds: int) -> Iterator[Row]:
    """Yield each figure's median in the two trees, and the ratio of the second to the first."""
    samples: dict[str, list[tuple[float, float]]] = {}
    with ExitStack() as stack:
        arguments = [measurement, postgres_pid, rounds]
        contestants = [
            stack.enter_context(start_contestant(tree, f"{measurement}_{number}", arguments))
            for number, tree in enumerate(trees)
        ]
        shuffler = random.Random(0)
        while True:
            turns = {contestant: take_turn(contestant) for contestant in shuffler.sample(contestants, 2)}
            before, after = (turns[contestant] for contestant in contestants)
            if before is None or after is None:
                break
            for title in before:
                samples.setdefault(title, []).append((before[title], after[title]))
    for title, pairs in sorted(samples.items()):
        old, new = (f"{statistics.median(column):.0f}" for column in zip(*pairs, strict=True))
        yield title, old, new, format_range([second / first for first, second in pairs])


def stop_background_work() -> None:
    """Turn off checkpoints and autovacuum, whose cost would fall on whichever version had its turn."""
    with psycopg.connect(os.environ["RESCIND_LEDGER_ADMIN_DSN"], autocommit=True) as admin:
        admin.execute("alter system set checkpoint_timeout = '1d'")
        admin.execute("alter system set max_wal_size = '100GB'")
        admin.execute("alter system set autovacuum = off")
        admin.execute("select pg_reload_conf()")


def main() -> None:
    """Start temporary servers and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("revision", nargs="?", default=LAST_RELEASE)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--only", choices=_MEASUREMENTS, help="take one of the two measurements")
    parser.add_argument("--serve", type=json.loads, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve:
        asyncio.run(serve_turns(*options.serve))
        return
    with extract_revision(options.revision) as tree, run_durable_servers() as servers:
        stop_background_work()
        rows = [
            row
            for measurement in ([options.only] if options.only else _MEASUREMENTS)
            for row in compare_trees([tree, CHECKOUT], measurement, servers["PostgreSQL"], options.rounds)
        ]
    print(f"Medians of {options.rounds} rounds on {os.cpu_count()} cores.\n")
    print_table(["Measure", options.revision, "Checkout", "Ratio (range)"], rows)


if __name__ == "__main__":
    main()
