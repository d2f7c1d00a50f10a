"""Measure the CPU that encryption adds to a saga: `python -m benchmarks.encryption_cost`. The target is 20% at most."""

import argparse
import asyncio
import logging
import secrets
import statistics
import tempfile
import time
from collections.abc import Mapping

from temporalio.client import Client

from benchmarks.saga_cost import CONCURRENCY, LoadProfile, TemporalVariant, run_all_workers
from benchmarks.workloads import WORK_TOOL, WithSaga
from rescind import RescindPlugin
from rescind.ledger import install
from rescind_dev import DevServers, settings


async def create_variant(environment: Mapping[str, str], *, encrypt: bool, quick: bool) -> TemporalVariant:
    """Return the saga workload with its own client."""
    keys = f"benchmark:{secrets.token_urlsafe(32)} digest:{secrets.token_urlsafe(32)}" if encrypt else ""
    plugin = RescindPlugin(
        [WORK_TOOL], ledger=environment["RESCIND_LEDGER_DSN"], keys=keys, operations=False, quick_steps=quick
    )
    client = await Client.connect(environment["TEMPORAL_ADDRESS"], plugins=[plugin])
    return TemporalVariant(f"encrypt={encrypt} quick={quick}", client, WithSaga, is_local=quick)


async def measure_cpu(variant: TemporalVariant, load: LoadProfile) -> float:
    """Return the CPU milliseconds of client and worker per saga."""
    started = time.process_time()
    await load.measure_round(variant)
    return (time.process_time() - started) * 1000 / load.runs


async def print_costs(environment: Mapping[str, str], runs: int, rounds: int) -> None:
    """Print the medians of alternating rounds, after one round of warm-up."""
    print("| saga | plain, CPU ms | encrypted, CPU ms | added |\n|---|---|---|---|")
    for quick in (False, True):
        variants = [
            await create_variant(environment, encrypt=encrypt, quick=quick) for encrypt in (False, True)
        ]
        async with run_all_workers(variants):
            for fails in (False, True):
                load = LoadProfile(fails, CONCURRENCY, runs)
                samples = [
                    [await measure_cpu(variant, load) for variant in variants] for _ in range(rounds + 1)
                ]
                plain, encrypted = map(statistics.median, zip(*samples[1:], strict=True))
                title = f"{load}{', quick steps' if quick else ''}"
                print(
                    f"| {title} | {plain:.1f} | {encrypted:.1f} | {encrypted / plain - 1:.0%} |", flush=True
                )


def main() -> None:
    """Start temporary servers and run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=48, help="sagas per round")
    parser.add_argument("--rounds", type=int, default=7, help="rounds per variant")
    args = parser.parse_args()
    logging.disable(logging.ERROR)
    with tempfile.TemporaryDirectory(prefix="cost-") as folder, DevServers(folder, ui_port=0) as servers:
        environment = settings(servers.description)
        install(environment["RESCIND_LEDGER_ADMIN_DSN"], workers=["rescind_ledger_worker"])
        asyncio.run(print_costs(environment, args.runs, args.rounds))


if __name__ == "__main__":
    main()
