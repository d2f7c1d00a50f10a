"""Measures one turn of a variant, and formats the figures of several."""

import asyncio
import math
import statistics
import time
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass

import psutil

from benchmarks.variants import Variant
from benchmarks.workloads import PROVIDER_CALLS, STEP_COUNT, WorkloadInput

_T_95 = (6.314, 2.920, 2.353, 2.132, 2.015, 1.943, 1.895, 1.860, 1.833, 1.812, 1.796)
"""The 95th percentile of Student's t, by degrees of freedom. For more, the last one errs on the wide side."""

_SETTLE_SECONDS = 0.1
"""The server and the worker are still closing a run after its client has the result."""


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
    """The cost of one saga in a turn: elapsed seconds, and CPU seconds by process, the worker first."""

    seconds: float
    cpu_seconds: Sequence[float]
    memory_bytes: int


async def measure_turn(variant: Variant, load: Load, server_pids: Collection[int] = ()) -> Sample:
    """Run a load, and raise unless the provider received exactly the planned calls."""
    params = WorkloadInput(seconds=load.latency_ms / 1000, fails=load.fails)

    async def run_serially() -> None:
        for _ in range(load.sagas // load.concurrency):
            await variant.run_saga(params)

    PROVIDER_CALLS.clear()
    servers = [read_server_cpu_seconds(pid) for pid in server_pids]  # not at the worker's expense
    before, started = [time.process_time(), *servers], time.perf_counter()
    await asyncio.gather(*(run_serially() for _ in range(load.concurrency)))
    seconds = time.perf_counter() - started
    if not load.fails:
        await variant.promote(load.sagas)
    if load.concurrency > 1:  # the promotion competes for the cores, but no saga waits for its own
        seconds = time.perf_counter() - started
    await asyncio.sleep(_SETTLE_SECONDS)
    after = [time.process_time(), *map(read_server_cpu_seconds, server_pids)]
    planned = (load.sagas * STEP_COUNT, load.sagas * (STEP_COUNT - 1) * load.fails)
    if planned != (PROVIDER_CALLS["forward"], PROVIDER_CALLS["undo"]):
        raise RuntimeError(f"{variant.title} made the calls {PROVIDER_CALLS} instead of {planned}")
    cpu_seconds = [(end - start) / load.sagas for start, end in zip(before, after, strict=True)]
    return Sample(seconds / load.sagas, cpu_seconds, psutil.Process().memory_info().rss)


def read_server_cpu_seconds(pid: int) -> float:
    """Return the CPU time of a server and its running and exited children, which are PostgreSQL's backends."""
    server = psutil.Process(pid)
    total = 0.0
    for process in (server, *server.children()):
        with suppress(psutil.NoSuchProcess):
            cpu = process.cpu_times()
            total += cpu.user + cpu.system + cpu.children_user + cpu.children_system
    return total


def format_ratio(ratios: Sequence[float]) -> str:
    """Return the geometric mean of the rounds, followed by its 90% interval from Student's t on the logarithms."""
    mean, degrees = statistics.geometric_mean(ratios), len(ratios) - 1
    if not degrees:
        return f"{mean:.2f}"
    error = statistics.stdev(map(math.log, ratios)) / math.sqrt(len(ratios))
    factor = math.exp(_T_95[min(degrees, len(_T_95)) - 1] * error)
    return f"{mean:.2f} ({mean / factor:.2f} to {mean * factor:.2f})"


def print_table(header: Sequence[object], rows: Iterable[Sequence[object]]) -> None:
    """Print a Markdown table whose first column is text and whose others are figures."""
    for cells in (header, ["---", *["---:"] * (len(header) - 1)], *rows):
        print(f"| {' | '.join(map(str, cells))} |")
    print()
