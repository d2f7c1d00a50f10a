"""Compare `undoable_transaction` with a hand-written database step: `python -m benchmarks.database_steps`.

Both run 16 sagas of five steps at once, on one pool and a server that flushes every commit. They take turns, and each
ratio is taken within a round.
"""

import argparse
import asyncio
import os
import statistics
from collections.abc import Mapping
from typing import Any, cast

from temporalio.worker import Worker

from benchmarks.saga_cost import CONCURRENCY
from benchmarks.stock_steps import POOL, SCHEMA, TRANSACTION, WithOwnKey, WithTransaction, release, reserve
from benchmarks.turns import Load, Sample, measure_turn, print_table
from benchmarks.variants import TemporalVariant, connect_with_plugin, run_durable_servers
from rescind.sql import marker_table_ddl

LOADS = {
    "Committed": Load(0, fails=False, concurrency=CONCURRENCY),
    "Rolled back": Load(0, fails=True, concurrency=CONCURRENCY),
}


async def print_comparison(rounds: int, servers: Mapping[str, int]) -> None:
    """Warm up, then measure both steps under both loads in each round, in alternating order."""
    client, POOL.conninfo = await connect_with_plugin(), os.environ["RESCIND_LEDGER_ADMIN_DSN"]
    by_hand = TemporalVariant("by hand", client, cast("Any", WithOwnKey))
    marked = TemporalVariant("marked", client, cast("Any", WithTransaction))
    samples: dict[tuple[str, str], list[Sample]] = {}
    async with (
        POOL,
        Worker(client, task_queue=by_hand.title, workflows=[WithOwnKey], activities=[reserve, release]),
        Worker(
            client, task_queue=marked.title, workflows=[WithTransaction], activities=TRANSACTION.activities
        ),
    ):
        async with POOL.connection() as db:
            await db.execute((SCHEMA + marker_table_ddl()).encode())
        for number in range(rounds + 1):
            for name, load in LOADS.items():
                for variant in (by_hand, marked) if number % 2 else (marked, by_hand):
                    sample = await measure_turn(variant, load, servers.values())
                    samples.setdefault((name, variant.title), []).extend([sample] if number else [])
    print_table(
        [
            "Saga",
            "Relative throughput",
            "CPU ms per saga, by hand",
            "CPU ms per saga",
            "Sagas per CPU second, relative",
        ],
        (_build_row(name, samples[name, by_hand.title], samples[name, marked.title]) for name in LOADS),
    )


def _build_row(name: str, by_hand: list[Sample], marked: list[Sample]) -> list[str]:
    def format_ratios(ratios: list[float]) -> str:
        low, median, high = statistics.quantiles(ratios, n=4)
        return f"{median:.2f} (quartiles {low:.2f} and {high:.2f})"

    def format_cpu(turns: list[Sample]) -> str:
        """List the worker, Temporal and PostgreSQL."""
        processes = zip(*(sample.cpu_seconds for sample in turns), strict=True)
        return " + ".join(f"{1000 * statistics.median(seconds):.0f}" for seconds in processes)

    pairs = list(zip(by_hand, marked, strict=True))
    throughput = [base.seconds / sample.seconds for base, sample in pairs]
    efficiency = [sum(base.cpu_seconds) / sum(sample.cpu_seconds) for base, sample in pairs]
    return [
        name,
        format_ratios(throughput),
        format_cpu(by_hand),
        format_cpu(marked),
        format_ratios(efficiency),
    ]


def main() -> None:
    """Start temporary servers and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=10, help="rounds after the warm-up, at least 2")
    rounds = max(2, parser.parse_args().rounds)
    with run_durable_servers() as servers:
        asyncio.run(print_comparison(rounds, servers))


if __name__ == "__main__":
    main()
