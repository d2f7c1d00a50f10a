"""Measure a saga's overhead over hand-written steps: `python -m benchmarks.saga_cost`.

The variants alternate on one Temporal server and one PostgreSQL. Only the ratios are meaningful, since absolute
times depend on the machine.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import os
import statistics
import sys
import tempfile
import time
import uuid
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Protocol

import psutil
from temporalio.client import Client, WorkflowFailureError
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.worker import Worker

from benchmarks.with_dbos import DbosVariant
from benchmarks.workloads import WORK_TOOL, ByHand, WithSaga, WorkloadInput, bare_unwork, bare_work
from rescind import RescindPlugin
from rescind.ledger import install
from rescind_dev import DevServers, settings

SAGA_LENGTHS = (10, 1_000, 10_000)
CONCURRENCY = 16


class Variant(Protocol):
    """An implementation of the workload."""

    @property
    def title(self) -> str:
        """The row label."""
        ...

    def run_workers(self) -> AbstractAsyncContextManager[object]:
        """Run the variant's workers inside the block."""
        ...

    async def time_run(self, params: WorkloadInput) -> float:
        """Run the workload once and return the elapsed seconds."""
        ...


@dataclass(frozen=True)
class TemporalVariant:
    """A workflow with a dedicated worker. Variants with local activities use eager workflow start."""

    title: str
    client: Client
    workflow: type[ByHand | WithSaga]
    is_local: bool = False

    def run_workers(self) -> Worker:
        """Return a worker for this workflow only."""
        by_hand = [bare_work, bare_unwork] if self.workflow is ByHand else []
        return Worker(self.client, task_queue=self.title, workflows=[self.workflow], activities=by_hand)

    async def time_run(self, params: WorkloadInput) -> float:
        """Execute the workflow and return the elapsed seconds."""
        started = time.perf_counter()
        try:
            await self.client.execute_workflow(
                self.workflow.run,
                params.model_copy(update={"local": self.is_local}),
                id=f"cost-{uuid.uuid4()}",
                task_queue=self.title,
                request_eager_start=self.is_local,
            )
        except WorkflowFailureError:
            if not params.fails:
                raise
        return time.perf_counter() - started


@dataclass(frozen=True)
class LoadProfile:
    """The size and concurrency of a round, and whether its runs fail and are undone."""

    fails: bool
    concurrency: int
    runs: int

    def __str__(self) -> str:
        """Return the column label."""
        return f"{'undone' if self.fails else 'done'}, {self.concurrency} at a time"

    async def measure_round(self, variant: Variant) -> tuple[float, float]:
        """Run a round and return the runs per second and the median latency in seconds."""
        slots = asyncio.Semaphore(self.concurrency)

        async def run_limited() -> float:
            async with slots:
                return await variant.time_run(WorkloadInput(seconds=0, fails=self.fails))

        started = time.perf_counter()
        times = await asyncio.gather(*(run_limited() for _ in range(self.runs)))
        return self.runs / (time.perf_counter() - started), statistics.median(times)


@asynccontextmanager
async def run_all_workers(variants: Sequence[Variant]) -> AsyncGenerator[None]:
    """Run the workers of all variants inside the block."""
    async with AsyncExitStack() as stack:
        for variant in variants:
            await stack.enter_async_context(variant.run_workers())
        yield


async def print_comparison(variants: Sequence[Variant], loads: Sequence[LoadProfile], rounds: int) -> None:
    """Print each variant's throughput and median latency relative to the first."""
    cells: dict[str, list[str]] = {variant.title: [] for variant in variants}
    for load in loads:
        # The first round is a warm-up.
        samples = [[await load.measure_round(variant) for variant in variants] for _ in range(rounds + 1)][1:]
        for index, variant in enumerate(variants):
            rate = statistics.median(sample[index][0] / sample[0][0] for sample in samples)
            latency = statistics.median(sample[index][1] / sample[0][1] for sample in samples)
            cells[variant.title].append(f"{rate:.2f} / {latency:.2f}")
    print(f"| rate / p50, relative to the first row | {' | '.join(map(str, loads))} |")
    print(f"|---|{'---|' * len(loads)}")
    for title, row in cells.items():
        print(f"| {title} | {' | '.join(row)} |")


async def print_cpu_times(variants: Sequence[Variant], servers: Mapping[str, int], load: LoadProfile) -> None:
    """Print the CPU milliseconds per saga for each process."""
    print(f"\n| CPU ms, {load} | workers and client | {' | '.join(servers)} |")
    print(f"|---|---|{'---|' * len(servers)}")
    for variant in variants:
        before = [_get_cpu_seconds(value) for value in (os.getpid(), *servers.values())]
        await load.measure_round(variant)
        after = [_get_cpu_seconds(value) for value in (os.getpid(), *servers.values())]
        elapsed = ((end - start) * 1000 / load.runs for start, end in zip(before, after, strict=True))
        print(f"| {variant.title} | {' | '.join(f'{value:.0f}' for value in elapsed)} |", flush=True)


def _get_cpu_seconds(pid: int) -> float:
    """Return a process's CPU seconds, including running and exited children (PostgreSQL's backends)."""
    process = psutil.Process(pid)
    cpu = process.cpu_times()
    children = (child.cpu_times() for child in process.children()) if pid != os.getpid() else ()
    return (
        cpu.user
        + cpu.system
        + cpu.children_user
        + cpu.children_system
        + sum(c.user + c.system for c in children)
    )


async def print_length_scaling(variant: Variant) -> None:
    """Print time per step and memory by saga length, after subtracting the time of a two-step saga."""
    print("\n| steps | ms per step (relative to the shortest) | worker's memory, MB |\n|---|---|---|")
    async with variant.run_workers():
        overhead = min([await variant.time_run(WorkloadInput(seconds=0, steps=2)) for _ in range(20)])
        first = 0.0
        for steps in SAGA_LENGTHS:
            repeats = max(1, 200 // steps)
            elapsed = statistics.median(
                [await variant.time_run(WorkloadInput(seconds=0, steps=steps)) for _ in range(repeats)]
            )
            per_step = (elapsed - overhead) / (steps - 2)
            first = first or per_step
            memory = psutil.Process().memory_info().rss / 1_000_000
            print(
                f"| {steps:,} | {per_step * 1000:.1f} ({per_step / first:.2f}) | {memory:.0f} |", flush=True
            )


@dataclass(frozen=True)
class MultiprocessVariant(TemporalVariant):
    """A variant whose workers run in separate processes."""

    workers: int = 1

    @asynccontextmanager
    async def run_workers(self) -> AsyncGenerator[None]:  # type: ignore[override]
        """Run the worker processes inside the block."""
        command = (sys.executable, "-m", "benchmarks.saga_cost", "--work", self.title)
        running = [
            await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
            for _ in range(self.workers)
        ]
        for process in running:
            assert process.stdout
            await process.stdout.readline()
        yield
        for process in running:
            process.terminate()
            await process.wait()


async def connect_client(*, quick: bool) -> Client:
    """Connect a client with the Rescind plugin."""
    plugin = RescindPlugin([WORK_TOOL], sweeping=None, operations=False, quick_steps=quick)
    return await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=[plugin])


async def run_worker(queue: str) -> None:
    """Run a worker with quick steps until the process is terminated."""
    async with Worker(await connect_client(quick=True), task_queue=queue, workflows=[WithSaga]):
        print("ready", flush=True)
        await asyncio.Event().wait()


async def run_benchmarks(servers: Mapping[str, int], runs: int, rounds: int) -> None:
    """Print all tables."""
    plain = await Client.connect(os.environ["TEMPORAL_ADDRESS"], data_converter=pydantic_data_converter)
    standard, quick = await connect_client(quick=False), await connect_client(quick=True)
    variants = (
        TemporalVariant("by hand", plain, ByHand),
        TemporalVariant("by hand, local activities", plain, ByHand, is_local=True),
        TemporalVariant("the same on a worker with Rescind's plugin", quick, ByHand, is_local=True),
        TemporalVariant("Rescind", standard, WithSaga),
        TemporalVariant("Rescind, quick steps", quick, WithSaga, is_local=True),
        DbosVariant(os.environ["RESCIND_LEDGER_ADMIN_DSN"]),
    )
    loads = [
        LoadProfile(fails, count, runs * (3 if count > 1 else 1))
        for fails in (False, True)
        for count in (1, CONCURRENCY)
    ]
    async with run_all_workers(variants):
        await print_comparison(variants, loads, rounds)
        await print_cpu_times(
            variants, servers, LoadProfile(fails=False, concurrency=CONCURRENCY, runs=runs * 5)
        )
    await print_length_scaling(TemporalVariant("long sagas", quick, WithSaga, is_local=True))
    print()
    one_worker, two_workers = (
        MultiprocessVariant(f"{count} worker{'s' * (count > 1)}", quick, WithSaga, workers=count)
        for count in (1, 2)
    )
    async with run_all_workers((one_worker, two_workers)):
        await print_comparison(
            (one_worker, two_workers),
            [LoadProfile(fails=False, concurrency=2 * CONCURRENCY, runs=runs * 8)],
            rounds,
        )


def main() -> None:
    """Start temporary servers and run the benchmarks."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=20, help="workflows per sequential round")
    parser.add_argument("--rounds", type=int, default=5, help="rounds per variant")
    parser.add_argument("--work", metavar="QUEUE", help=argparse.SUPPRESS)
    args = parser.parse_args()
    logging.disable(logging.ERROR)  # each failure is logged with its traceback
    if args.work:
        asyncio.run(run_worker(args.work))
        return
    with tempfile.TemporaryDirectory(prefix="cost-") as folder, DevServers(folder, ui_port=0) as stack:
        os.environ.update(settings(stack.description))
        install(os.environ["RESCIND_LEDGER_ADMIN_DSN"], workers=["rescind_ledger_worker"])
        servers = {name: service.process.pid for name, service in stack.description.services.items()}
        asyncio.run(run_benchmarks(servers, args.runs, args.rounds))


if __name__ == "__main__":
    main()
