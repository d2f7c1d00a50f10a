"""Run the undo benchmark: `python -m benchmarks.undo`. With `--short`, a subset runs in about a minute."""

from __future__ import annotations

import argparse
import asyncio
import signal
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from benchmarks.undo.contestant import Servers
from benchmarks.undo.faults import Fault, Scenario
from benchmarks.undo.runner import THREADS_PER_CONTESTANT, RunResult, load_contestant, start_contestant
from benchmarks.undo.steps import InvalidTaskError, load_tasks
from benchmarks.undo.table import format_bad_runs, format_fault_table, format_verdict_table
from rescind_dev import DevServers, settings

CONTESTANTS = {
    "with_rescind": "with_rescind",
    "by_hand": "careful_temporal",
    "as_most": "naive_temporal",
    "with_dbos": "with_dbos",
    "with_restate": "with_restate",
}
"""The module for each name that `--only` accepts."""
SHORT_RUN_STRIDE = 10
"""`--short` runs every n-th task."""


def main() -> None:
    """Run the contestants and print the result tables."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.undo", description=__doc__)
    parser.add_argument(
        "--short", action="store_true", help="run every tenth task, with all contestants concurrently"
    )
    parser.add_argument("--seed", type=int, default=1, help="random seed for fault placement")
    parser.add_argument("--only", nargs="+", metavar="NAME", help=f"{', '.join(CONTESTANTS)}, or your.module")
    parser.add_argument("--tasks", type=Path, help="directory of custom task files")
    parser.add_argument("--show", action="store_true", help="list each incorrect or needlessly escalated run")
    args = parser.parse_args()
    try:
        all_tasks = load_tasks(args.tasks) if args.tasks else load_tasks()
        modules = _resolve_contestants(args.only)
    except (InvalidTaskError, ModuleNotFoundError) as error:
        parser.error(f"{error}. Nothing was run.")
    signal.signal(signal.SIGTERM, _exit_on_sigterm)
    with tempfile.TemporaryDirectory(prefix="undo-") as folder, DevServers(folder, ui_port=0) as stack:
        environment = settings(stack.description)
        servers = Servers(environment["TEMPORAL_ADDRESS"], environment["RESCIND_LEDGER_ADMIN_DSN"], folder)
        selected = all_tasks[::SHORT_RUN_STRIDE] if args.short else all_tasks
        runs = [Scenario.from_seed(args.seed, task, fault) for fault in Fault for task in selected]
        results = asyncio.run(
            _run_contestants(
                modules, servers, runs, concurrency=len(modules) if args.short else 1, show=args.show
            )
        )
    print(f"\n{format_verdict_table(results)}\n\n{format_fault_table(results)}")


def _exit_on_sigterm(*_: object) -> None:
    sys.exit("Received SIGTERM; the servers are stopped.")


def _resolve_contestants(names: list[str] | None) -> dict[str, str]:
    """Map titles to contestant modules. Without `names`, return all that are installed."""
    modules = dict[str, str]()
    for name in names or CONTESTANTS:
        module = f"benchmarks.undo.contestants.{CONTESTANTS[name]}" if name in CONTESTANTS else name
        try:
            modules[load_contestant(module).title] = module
        except ModuleNotFoundError as missing:
            if names:
                raise
            print(f"Skipping {name}: {missing}. docs/comparison.md explains how to install it.", flush=True)
    return modules


async def _run_contestants(
    modules: dict[str, str], servers: Servers, runs: list[Scenario], *, concurrency: int, show: bool
) -> dict[str, list[RunResult]]:
    """Return the results of all runs by contestant title."""
    started, results, slots = time.monotonic(), dict[str, list[RunResult]](), asyncio.Semaphore(concurrency)
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(THREADS_PER_CONTESTANT * concurrency))

    async def run_contestant(title: str, module: str) -> None:
        async with (
            slots,
            start_contestant(module, replace(servers, folder=f"{servers.folder}/{module}")) as runner,
        ):
            results[title] = await runner.run_all(runs)
        print(f"{title}: {len(runs)} runs, {time.monotonic() - started:.0f} s so far", flush=True)
        if show:
            print(format_bad_runs({title: results[title]}), flush=True)

    async with asyncio.TaskGroup() as group:
        for title, module in modules.items():
            group.create_task(run_contestant(title, module))
    return {title: results[title] for title in modules}


if __name__ == "__main__":
    main()
