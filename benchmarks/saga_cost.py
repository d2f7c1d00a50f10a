"""Time the manual's saga beside a hand-written one, the floor and the last release: `python -m benchmarks.saga_cost`.

Each contestant has its own worker process and database. They take turns in a shuffled order, and each ratio compares
two turns of the same round. Only the ratios are meaningful, since absolute times depend on the machine.
"""

import argparse
import asyncio
import dataclasses
import json
import logging
import os
import random
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path
from typing import TypeAlias

from benchmarks.against_release import CHECKOUT, LAST_RELEASE, create_database, extract_revision
from benchmarks.floor import open_floor
from benchmarks.payments import Payments, PaymentsByHand
from benchmarks.turns import Load, Sample, format_ratio, measure_turn, print_table
from benchmarks.variants import (
    TemporalVariant,
    Variant,
    connect_with_plugin,
    connect_without_plugin,
    run_durable_servers,
    stop_background_work,
)
from rescind.ledger import install

BY_HAND, FLOOR, RELEASE, RESCIND = "Hand-written", "Floor", "Last release", "Rescind"
BY_HAND_LOCAL, QUICK, ENCRYPTED, DBOS = "Hand-written, local", "Rescind, quick", "Rescind, encrypted", "DBOS"
DEFAULT_TITLES = (BY_HAND, FLOOR, RELEASE, RESCIND, BY_HAND_LOCAL, QUICK, DBOS)
CONCURRENCY = 16
STARTUP_ROUNDS = 5

_MEASURES: Mapping[str, Callable[[Sample], float]] = {
    "Time": lambda sample: sample.seconds,
    "Worker CPU": lambda sample: sample.cpu_seconds[0],
    "Temporal CPU": lambda sample: sample.cpu_seconds[1],
    "PostgreSQL CPU": lambda sample: sample.cpu_seconds[2],
}

Samples: TypeAlias = dict[str, list[Sample]]
"""One sample per round, by the contestant's title."""


async def create_variant(title: str, stack: AsyncExitStack) -> Variant:
    """Return a contestant's variant, and create its tables."""
    dsn, is_local = os.environ["RESCIND_LEDGER_ADMIN_DSN"], title in (BY_HAND_LOCAL, QUICK)
    if title == DBOS:
        from benchmarks.with_dbos import DbosVariant  # noqa: PLC0415  (it would enlarge the other workers)

        return DbosVariant(dsn)
    if title in (BY_HAND, BY_HAND_LOCAL, FLOOR):
        interceptors = [await stack.enter_async_context(open_floor(dsn))] if title == FLOOR else []
        client = await connect_without_plugin()
        return TemporalVariant(title, client, PaymentsByHand, local=is_local, interceptors=interceptors)
    install(dsn, workers=["rescind_ledger_worker"])
    client = await connect_with_plugin(quick=is_local, encrypt=title == ENCRYPTED)
    return TemporalVariant(title, client, Payments, local=is_local)


async def serve_turns(title: str, server_pids: Sequence[int]) -> None:
    """Take a turn for each load on standard input, and print its sample."""
    logging.disable(logging.ERROR)
    async with AsyncExitStack() as stack:
        output = stack.enter_context(os.fdopen(os.dup(1), "w"))
        os.dup2(2, 1)  # the SDK's core logs to standard output
        # Wait for the first turn, because concurrent installations would update the same role.
        line = await asyncio.to_thread(sys.stdin.readline)
        variant = await create_variant(title, stack)
        await stack.enter_async_context(variant.run_worker())
        while line:
            sample = await measure_turn(variant, Load(**json.loads(line)), server_pids)
            print(json.dumps(dataclasses.asdict(sample)), file=output, flush=True)
            line = await asyncio.to_thread(sys.stdin.readline)


def take_turn(contestant: subprocess.Popen[str], load: Load) -> Sample:
    """Have a worker process run a load."""
    assert contestant.stdout
    print(json.dumps(dataclasses.asdict(load)), file=contestant.stdin, flush=True)
    if not (line := contestant.stdout.readline()):
        raise RuntimeError("a worker process failed with the error above, so nothing was compared")
    return Sample(**json.loads(line))


def collect_samples(
    trees: Mapping[str, Path], loads: Sequence[Load], rounds: int, servers: Mapping[str, int]
) -> dict[Load, Samples]:
    """Start each contestant with the `rescind` package in its tree, and measure each load once per round."""
    samples: dict[Load, Samples] = {load: {title: [] for title in trees} for load in loads}
    with ExitStack() as stack:
        contestants: dict[str, subprocess.Popen[str]] = {}
        for number, (title, tree) in enumerate(trees.items()):
            arguments = json.dumps([title, [servers["Temporal"], servers["PostgreSQL"]]])
            process = subprocess.Popen(
                [sys.executable, "-m", "benchmarks.saga_cost", "--serve", arguments],
                cwd=tree,
                env=create_database(f"cost_{number}"),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            contestants[title] = stack.enter_context(process)
        shuffler = random.Random(0)
        # In round 0, the connections open and compile the ledger's functions.
        for number in range(rounds + 1):
            print(f"Round {number} of {rounds}", file=sys.stderr)
            for load in loads:
                for title in shuffler.sample(list(trees), len(trees)):
                    sample = take_turn(contestants[title], load)
                    samples[load][title].extend([sample] if number else [])
    return samples


def compare_startup() -> str:
    """Return a worker's start-up CPU time with the plugin relative to that without, for alternating runs."""
    with tempfile.TemporaryDirectory(prefix="startup-") as cache:
        environment = os.environ | {"PYTHONPYCACHEPREFIX": cache, "PYTHONDONTWRITEBYTECODE": ""}

        def measure(*options: str) -> float:
            command = [sys.executable, "-m", "benchmarks.worker_startup", *options]
            return float(subprocess.check_output(command, env=environment).splitlines()[-1])

        measure("--plugin")  # caches the bytecode, as an installation does
        return format_ratio([measure("--plugin") / measure() for _ in range(STARTUP_ROUNDS)])


def print_tables(outcome: str, samples: Samples) -> None:
    """Print each contestant's cost beside the hand-written saga's, and then Rescind's beside the others'."""

    def compare(title: str, base: str, name: str) -> str:
        pairs, read = zip(samples[title], samples[base], strict=True), _MEASURES[name]
        return format_ratio([read(own) / read(other) for own, other in pairs])

    def build_row(title: str) -> list[str]:
        means = (statistics.mean(map(read, samples[title])) for read in _MEASURES.values())
        return [
            title,
            *(compare(title, BY_HAND, name) for name in ("Time", "Worker CPU")),
            *(f"{seconds * 1000:.0f}" for seconds in means),
            f"{samples[title][-1].memory_bytes / 1e6:.0f}",
        ]

    header = [outcome, "Time", "Worker CPU", *(f"{name}, ms" for name in _MEASURES), "Worker memory, MB"]
    print_table(header, map(build_row, samples))
    if RESCIND in samples:
        names = ("Time", "Worker CPU", "PostgreSQL CPU")
        bases = [base for base in (FLOOR, RELEASE) if base in samples]
        rows = ([base, *(compare(RESCIND, base, name) for name in names)] for base in bases)
        print_table([f"{outcome}: Rescind relative to", *names], rows)


def main() -> None:
    """Start temporary servers and print the tables."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", default=LAST_RELEASE, metavar="REVISION", help="the last release")
    parser.add_argument("--rounds", type=int, default=12, help="rounds after the warm-up")
    parser.add_argument("--sagas", type=int, default=CONCURRENCY, help="concurrent sagas in a turn")
    parser.add_argument("--latency", type=int, default=50, help="the provider's latency in milliseconds")
    parser.add_argument("--only", nargs="+", choices=[*DEFAULT_TITLES, ENCRYPTED], help="select contestants")
    parser.add_argument("--serve", type=json.loads, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve:
        asyncio.run(serve_turns(*options.serve))
        return
    titles: Sequence[str] = [BY_HAND, *(options.only or DEFAULT_TITLES)]
    loads = [Load(options.latency, fails, options.sagas) for fails in (False, True)]
    with extract_revision(options.against) as release, run_durable_servers() as servers:
        stop_background_work()
        trees = {title: release if title == RELEASE else CHECKOUT for title in titles}
        samples = collect_samples(trees, loads, options.rounds, servers)
        print(f"{options.rounds} rounds on {os.cpu_count()} cores, {loads[0]}, with 90% intervals.\n")
        for load in loads:
            print_tables("Rolled back" if load.fails else "Committed", samples[load])
        if not options.only:
            print(f"CPU time of a worker's start, relative to one without the plugin: {compare_startup()}")


if __name__ == "__main__":
    main()
