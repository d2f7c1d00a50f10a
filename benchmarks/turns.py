"""Measures one turn of a variant, and formats the figures of several."""

import asyncio
import statistics
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass

import psutil

from benchmarks.variants import Variant
from benchmarks.workloads import PROVIDER_CALLS, STEP_COUNT, WorkloadInput


@dataclass(frozen=True)
class Load:
    """What a variant runs in one turn."""

    latency_ms: int
    fails: bool
    concurrency: int

    @property
    def sagas(self) -> int:
        """The number of sagas in one turn."""
        return self.concurrency if self.concurrency > 1 else 2

    def __str__(self) -> str:
        return f"{self.concurrency} at once, {self.latency_ms} ms"


@dataclass(frozen=True)
class Sample:
    """The cost of one saga in a turn: elapsed seconds, and CPU seconds by process."""

    seconds: float
    cpu_seconds: Sequence[float]


async def measure_turn(variant: Variant, load: Load, server_pids: Iterable[int] = ()) -> Sample:
    """Run a load, and raise unless the provider received exactly the planned calls."""
    params = WorkloadInput(seconds=load.latency_ms / 1000, fails=load.fails)

    async def run_serially() -> None:
        for _ in range(load.sagas // load.concurrency):
            await variant.run_saga(params)

    PROVIDER_CALLS.clear()
    before, started = _read_cpu_seconds(server_pids), time.perf_counter()
    await asyncio.gather(*(run_serially() for _ in range(load.concurrency)))
    seconds = time.perf_counter() - started
    if not load.fails:
        await variant.promote(load.sagas)
    if load.concurrency > 1:  # the promotion competes for the cores, but no saga waits for its own
        seconds = time.perf_counter() - started
    after = _read_cpu_seconds(server_pids)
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


def format_range(ratios: Sequence[float]) -> str:
    """Return the median of the rounds, followed by their range."""
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def print_table(header: Sequence[object], rows: Iterable[Sequence[object]]) -> None:
    """Print a Markdown table whose first column is text and whose others are figures."""
    for cells in (header, ["---", *["---:"] * (len(header) - 1)], *rows):
        print(f"| {' | '.join(map(str, cells))} |")
    print()
