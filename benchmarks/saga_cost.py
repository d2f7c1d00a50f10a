"""Compare Rescind's cost with that of hand-written sagas and DBOS: `python -m benchmarks.saga_cost`.

The variants take turns in a shuffled order, and each is compared with its baseline in the same round. Only the ratios
are meaningful, since absolute times depend on the machine. The output is Markdown for benchmarks/README.md.
"""

import argparse
import asyncio
import itertools
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from typing import TypeAlias

from benchmarks.order_workflows import OrdersByHand, OrdersWithUndoable
from benchmarks.turns import Load, Sample, format_range, measure_turn, print_table
from benchmarks.variants import (
    TemporalVariant,
    Variant,
    connect_with_defaults,
    connect_with_plugin,
    connect_without_plugin,
    run_durable_servers,
)
from benchmarks.with_dbos import DbosVariant
from benchmarks.workloads import ByHand, WithHandler, WithTools, WithUndoable

BY_HAND, BY_HAND_LOCAL = "Hand-written, activities", "Hand-written, local activities"
TOOLS, QUICK, UNDOABLE = "Rescind, `Tool`", "Rescind, quick steps", "Rescind, `undoable`"
CONCURRENCY = 16
STARTUP_ROUNDS = 5


LOADS = [
    Load(latency_ms, fails, concurrency)
    for latency_ms, concurrency in ((50, 1), (50, CONCURRENCY), (0, CONCURRENCY))
    for fails in (False, True)
]
"""Each column's committed load, followed by its rolled-back one."""


Samples: TypeAlias = dict[tuple[str, Load], list[Sample]]
"""One sample per round, for each variant's title and load."""


async def create_variants() -> list[Variant]:
    """Return the rows of the tables."""
    return [
        TemporalVariant(BY_HAND, await connect_without_plugin(), ByHand),
        TemporalVariant(TOOLS, await connect_with_plugin(), WithTools),
        TemporalVariant(UNDOABLE, await connect_with_plugin(), WithUndoable),
        TemporalVariant(f"{UNDOABLE} with a handler", await connect_with_plugin(), WithHandler),
        TemporalVariant(f"{TOOLS} with a lock", await connect_with_plugin(), WithTools, lock=True),
        TemporalVariant(f"{TOOLS} with encryption", await connect_with_plugin(encrypt=True), WithTools),
        TemporalVariant(BY_HAND_LOCAL, await connect_without_plugin(), ByHand, local=True),
        TemporalVariant(QUICK, await connect_with_plugin(quick=True), WithTools),
        TemporalVariant(
            "Rescind, local `undoable`", await connect_with_plugin(quick=True), WithUndoable, local=True
        ),
        TemporalVariant("Hand-written, 4 kB", await connect_with_defaults(), OrdersByHand),
        TemporalVariant(f"{UNDOABLE}, 4 kB", await connect_with_plugin(), OrdersWithUndoable),
        DbosVariant(os.environ["RESCIND_LEDGER_ADMIN_DSN"]),
    ]


async def collect_samples(seconds: float, servers: Mapping[str, int], only: Sequence[str]) -> Samples:
    """Warm up every variant, then measure each under each load once per round, while another round fits."""
    deadline = time.monotonic() + seconds
    variants = [
        variant
        for variant in await create_variants()
        if not only or variant.title == BY_HAND or any(text in variant.title for text in only)
    ]
    shuffler = random.Random(0)
    samples: Samples = {(variant.title, load): [] for variant in variants for load in LOADS}
    async with AsyncExitStack() as stack:
        for variant in variants:
            await stack.enter_async_context(variant.run_worker())
            for fails in (False, True):
                # Opens every database connection, whose first statements also compile the ledger's functions.
                await measure_turn(variant, Load(0, fails, CONCURRENCY))
        for number in itertools.count(1):
            print(f"Round {number}", file=sys.stderr)
            started = time.monotonic()
            for load in LOADS:
                for variant in shuffler.sample(variants, len(variants)):
                    samples[variant.title, load].append(await measure_turn(variant, load, servers.values()))
            if time.monotonic() + (time.monotonic() - started) > deadline:
                break
    return samples


def list_startup_ratios() -> list[float]:
    """Return a worker's start-up CPU time with the plugin relative to that without, for alternating runs."""
    with tempfile.TemporaryDirectory(prefix="startup-") as cache:
        environment = os.environ | {"PYTHONPYCACHEPREFIX": cache, "PYTHONDONTWRITEBYTECODE": ""}

        def measure(*options: str) -> float:
            command = [sys.executable, "-m", "benchmarks.worker_startup", *options]
            return float(subprocess.check_output(command, env=environment).splitlines()[-1])

        measure("--plugin")  # caches the bytecode, as an installation does
        return [measure("--plugin") / measure() for _ in range(STARTUP_ROUNDS)]


def list_ratios(samples: Samples, title: str, load: Load) -> list[float]:
    """Return a variant's throughput relative to the hand-written activities in each round."""
    pairs = zip(samples[title, load], samples[BY_HAND, load], strict=True)
    return [base.seconds / sample.seconds for sample, base in pairs]


def print_throughput(samples: Samples, titles: Sequence[str]) -> None:
    """Print the median ratios to the hand-written activities."""

    def format_cell(title: str, loads: Iterable[Load]) -> str:
        return " / ".join(f"{statistics.median(list_ratios(samples, title, load)):.2f}" for load in loads)

    columns = list(zip(LOADS[::2], LOADS[1::2], strict=True))
    print_table(
        ["Committed / rolled back", *LOADS[::2]],
        ([title, *(format_cell(title, loads) for loads in columns)] for title in titles),
    )


def print_summary(samples: Samples, startup_ratios: Sequence[float]) -> None:
    """Print the main figures, with the range of the rounds."""

    def format_throughput(title: str, latency_ms: int, concurrency: int = CONCURRENCY) -> str:
        loads = (Load(latency_ms, fails, concurrency) for fails in (False, True))
        return " / ".join(format_range(list_ratios(samples, title, load)) for load in loads)

    rows = [
        ("Throughput of ordinary steps, 50 ms, committed / rolled back", format_throughput(TOOLS, 50)),
        ("Throughput of quick steps, 0 ms, committed / rolled back", format_throughput(QUICK, 0)),
        ("Speed of a single saga, 50 ms, committed / rolled back", format_throughput(TOOLS, 50, 1)),
        ("CPU time of a worker's start", format_range(startup_ratios)),
    ]
    print_table(["Relative to hand-written activities", "Median (range)"], rows)


def print_cpu(samples: Samples, titles: Sequence[str], servers: Iterable[str]) -> None:
    """Print the median CPU time of each process per saga, without provider latency."""

    def format_cell(title: str, process: int) -> str:
        turns = (samples[title, Load(0, fails, CONCURRENCY)] for fails in (False, True))
        medians = (statistics.median(sample.cpu_seconds[process] for sample in turn) for turn in turns)
        return " / ".join(f"{seconds * 1000:.0f}" for seconds in medians)

    processes = ["Worker and client", *servers]
    print_table(
        ["CPU ms, committed / rolled back", *processes],
        ([title, *(format_cell(title, process) for process in range(len(processes)))] for title in titles),
    )


def main() -> None:
    """Start temporary servers and print the tables."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--minutes",
        type=float,
        default=20,
        help="time limit of the throughput rounds; the first always finishes",
    )
    parser.add_argument("--only", nargs="+", default=[], metavar="TEXT", help="select variants by title")
    options = parser.parse_args()
    with run_durable_servers() as servers:
        samples = asyncio.run(collect_samples(options.minutes * 60, servers, options.only))
        startup_ratios = [] if options.only else list_startup_ratios()
    titles = list(dict.fromkeys(title for title, _ in samples))
    print(f"Medians of {len(samples[BY_HAND, LOADS[0]])} rounds on {os.cpu_count()} cores.\n")
    if not options.only:
        print_summary(samples, startup_ratios)
    print_throughput(samples, titles)
    print_cpu(samples, titles, servers)


if __name__ == "__main__":
    main()
