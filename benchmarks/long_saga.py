"""Measure time per quick step and the worker's memory by saga length: `python -m benchmarks.long_saga`."""

import asyncio
import statistics
import time

import psutil

from benchmarks.variants import TemporalVariant, Variant, connect_with_plugin, run_durable_servers
from benchmarks.workloads import WithTools, WorkloadInput

SAGA_LENGTHS = (10, 1_000, 10_000)


async def time_saga(variant: Variant, steps: int) -> float:
    """Run one saga and return the elapsed seconds."""
    started = time.perf_counter()
    await variant.run_saga(WorkloadInput(seconds=0, steps=steps))
    return time.perf_counter() - started


async def print_scaling() -> None:
    """Print the time per step, after subtracting the time of a two-step saga, and the memory."""
    print("| Steps | ms per step | Worker's memory, MB |\n|---:|---:|---:|")
    variant = TemporalVariant("long sagas", await connect_with_plugin(quick=True), WithTools)
    async with variant.run_worker():
        overhead = min([await time_saga(variant, 2) for _ in range(20)])
        for steps in SAGA_LENGTHS:
            elapsed = statistics.median(
                [await time_saga(variant, steps) for _ in range(max(1, 200 // steps))]
            )
            memory = psutil.Process().memory_info().rss / 1_000_000
            print(
                f"| {steps:,} | {(elapsed - overhead) / (steps - 2) * 1000:.1f} | {memory:.0f} |", flush=True
            )


if __name__ == "__main__":
    with run_durable_servers():
        asyncio.run(print_scaling())
