"""Compare Rescind's throughput with hand-written sagas and DBOS: `python -m benchmarks.saga_cost`.

The variants take turns in a shuffled order, and each is compared with its baseline in the same round. Only the ratios
are meaningful, since absolute times depend on the machine. The output is Markdown for docs/performance.md.
"""

import argparse
import asyncio
import itertools
import os
import random
import statistics
import sys
import time
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from typing import TypeAlias

import psutil

from benchmarks.variants import (
    TemporalVariant,
    Variant,
    connect_with_plugin,
    connect_without_plugin,
    run_durable_servers,
)
from benchmarks.with_dbos import DbosVariant
from benchmarks.workloads import PROVIDER_CALLS, STEP_COUNT, ByHand, WithTools, WithUndoable, WorkloadInput

BY_HAND, BY_HAND_LOCAL = "Hand-written, activities", "Hand-written, local activities"
TOOLS, QUICK = "Rescind, `Tool`", "Rescind, quick steps"
LATENCIES_MS = (50, 0)
CONCURRENCY = 16

# The variant, its baseline, the latency, whether the saga fails, and the minimum ratio.
TARGETS = (
    (TOOLS, BY_HAND, 50, False, 0.9),
    (TOOLS, BY_HAND, 50, True, 0.85),
    (QUICK, BY_HAND_LOCAL, 0, False, 0.7),
    (QUICK, BY_HAND_LOCAL, 0, True, 0.7),
)


@dataclass(frozen=True)
class Load:
    """A column of the tables."""

    latency_ms: int
    fails: bool
    concurrency: int

    @property
    def sagas(self) -> int:
        """The number of sagas in one turn."""
        return self.concurrency if self.concurrency > 1 else 2 if self.latency_ms else 4

    def __str__(self) -> str:
        return f"{'Rolled back' if self.fails else 'Committed'}, {self.concurrency}"


@dataclass(frozen=True)
class Sample:
    """The cost of one saga in a turn: elapsed seconds, and CPU seconds by process."""

    seconds: float
    cpu_seconds: Sequence[float]


Samples: TypeAlias = dict[tuple[str, Load], list[Sample]]
"""One sample per round, for each variant's title and load."""


async def create_variants() -> list[Variant]:
    """Return the rows of the tables."""
    return [
        TemporalVariant(BY_HAND, await connect_without_plugin(), ByHand),
        TemporalVariant(TOOLS, await connect_with_plugin(), WithTools),
        TemporalVariant("Rescind, `undoable`", await connect_with_plugin(), WithUndoable),
        TemporalVariant(f"{TOOLS} with a lock", await connect_with_plugin(), WithTools, lock=True),
        TemporalVariant(f"{TOOLS} with encryption", await connect_with_plugin(encrypt=True), WithTools),
        TemporalVariant(BY_HAND_LOCAL, await connect_without_plugin(), ByHand, local=True),
        TemporalVariant(QUICK, await connect_with_plugin(quick=True), WithTools),
        DbosVariant(os.environ["RESCIND_LEDGER_ADMIN_DSN"]),
    ]


async def measure_turn(variant: Variant, load: Load, server_pids: Iterable[int] = ()) -> Sample:
    """Run a load, and raise unless the provider received exactly the planned calls."""
    params = WorkloadInput(seconds=load.latency_ms / 1000, fails=load.fails)

    async def run_serially() -> None:
        for _ in range(load.sagas // load.concurrency):
            await variant.run_saga(params)

    PROVIDER_CALLS.clear()
    before, started = _read_cpu_seconds(server_pids), time.perf_counter()
    await asyncio.gather(*(run_serially() for _ in range(load.concurrency)))
    seconds, after = time.perf_counter() - started, _read_cpu_seconds(server_pids)
    planned = Counter(forward=load.sagas * STEP_COUNT, undo=load.sagas * (STEP_COUNT - 1) * load.fails)
    if planned != PROVIDER_CALLS:
        raise RuntimeError(f"{variant.title} made the calls {PROVIDER_CALLS} instead of {planned}")
    return Sample(
        seconds / load.sagas, [(end - start) / load.sagas for start, end in zip(before, after, strict=True)]
    )


def _read_cpu_seconds(server_pids: Iterable[int]) -> list[float]:
    return [time.process_time(), *(_read_server_cpu_seconds(psutil.Process(pid)) for pid in server_pids)]


def _read_server_cpu_seconds(server: psutil.Process) -> float:
    """Include running and exited children, which are PostgreSQL's backends."""
    total = 0.0
    for process in (server, *server.children()):
        with suppress(psutil.NoSuchProcess):
            cpu = process.cpu_times()
            total += cpu.user + cpu.system + cpu.children_user + cpu.children_system
    return total


async def collect_samples(loads: Sequence[Load], seconds: float, servers: Mapping[str, int]) -> Samples:
    """Warm up every variant, then measure each under each load once per round, while another round fits."""
    deadline = time.monotonic() + seconds
    variants, shuffler = await create_variants(), random.Random(0)
    samples: Samples = {(variant.title, load): [] for variant in variants for load in loads}
    async with AsyncExitStack() as stack:
        for variant in variants:
            await stack.enter_async_context(variant.run_worker())
            await measure_turn(variant, Load(0, fails=True, concurrency=CONCURRENCY))
        for number in itertools.count(1):
            print(f"Round {number}", file=sys.stderr)
            started = time.monotonic()
            for load in loads:
                for variant in shuffler.sample(variants, len(variants)):
                    samples[variant.title, load].append(await measure_turn(variant, load, servers.values()))
            if time.monotonic() + (time.monotonic() - started) > deadline:
                break
    return samples


def list_ratios(samples: Samples, title: str, baseline: str, load: Load) -> list[float]:
    """Return a variant's throughput relative to the baseline's in each round."""
    pairs = zip(samples[title, load], samples[baseline, load], strict=True)
    return [base.seconds / sample.seconds for sample, base in pairs]


def print_table(header: Sequence[object], rows: Iterable[Sequence[object]]) -> None:
    """Print a Markdown table whose first column is text and whose others are figures."""
    for cells in (header, ["---", *["---:"] * (len(header) - 1)], *rows):
        print(f"| {' | '.join(map(str, cells))} |")
    print()


def print_throughput(samples: Samples, titles: Sequence[str], loads: Sequence[Load]) -> None:
    """Print the median ratios to the hand-written activities, for loads of one latency."""
    print_table(
        [f"Provider latency {loads[0].latency_ms} ms", *loads],
        (
            [
                title,
                *(f"{statistics.median(list_ratios(samples, title, BY_HAND, load)):.2f}" for load in loads),
            ]
            for title in titles
        ),
    )


def print_targets(samples: Samples) -> None:
    """Print the median ratio for each target, and the range of the rounds."""
    rows: list[list[object]] = []
    for title, baseline, latency_ms, fails, target in TARGETS:
        row: list[object] = [f"{title}, {latency_ms} ms, {'rolled back' if fails else 'committed'}", target]
        for concurrency in (1, CONCURRENCY):
            ratios = list_ratios(samples, title, baseline, Load(latency_ms, fails, concurrency))
            median = statistics.median(ratios)
            verdict = "met" if median >= target else "missed"
            row.append(f"{median:.2f} ({min(ratios):.2f} to {max(ratios):.2f}), {verdict}")
        rows.append(row)
    print_table(["Relative to the hand-written equivalent", "Target", "1 saga", f"{CONCURRENCY} sagas"], rows)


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
        "--minutes", type=float, default=7, help="time limit; the first round always finishes"
    )
    seconds = parser.parse_args().minutes * 60
    loads = [
        Load(latency_ms, fails, concurrency)
        for latency_ms in LATENCIES_MS
        for fails in (False, True)
        for concurrency in (1, CONCURRENCY)
    ]
    with run_durable_servers() as servers:
        samples = asyncio.run(collect_samples(loads, seconds, servers))
    titles = list(dict.fromkeys(title for title, _ in samples))
    print(f"Medians of {len(samples[BY_HAND, loads[0]])} rounds on {os.cpu_count()} cores.\n")
    for latency_ms in LATENCIES_MS:
        print_throughput(samples, titles, [load for load in loads if load.latency_ms == latency_ms])
    print_targets(samples)
    print_cpu(samples, titles, servers)


if __name__ == "__main__":
    main()
