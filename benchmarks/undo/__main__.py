"""Run the undo benchmark: `python -m benchmarks.undo`."""

import argparse
import asyncio
import signal
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from types import MappingProxyType

from benchmarks.undo.contestant import Servers
from benchmarks.undo.line_count import count_contestant_lines
from benchmarks.undo.runner import THREADS_PER_CONTESTANT, RunResult, load_contestant, start_contestant
from benchmarks.undo.scenarios import Fault, Scenario, draw_scenarios
from benchmarks.undo.steps import InvalidTaskError, load_tasks
from benchmarks.undo.table import format_bad_runs, format_tables
from rescind_dev import DevServers, settings

CONTESTANTS = (
    "rescind_tool",
    "rescind_undoable",
    "rescind_no_repeat",
    "with_temporal",
    "with_dbos",
    "with_restate",
    "control",
)
"""The modules in `contestants`."""


class _PrivateServers(DevServers):
    """Servers that leave Temporal's default port free."""

    wanted = MappingProxyType({})


def main() -> None:
    """Run the contestants concurrently and print the result tables."""
    parser = _build_parser()
    args = parser.parse_args()
    try:
        tasks = load_tasks(args.tasks) if args.tasks else load_tasks()
        modules = _resolve_contestants(args.only)
    except (InvalidTaskError, ModuleNotFoundError) as error:
        parser.error(f"{error}. Nothing was run.")
    faults = [Fault[name] for name in dict.fromkeys(args.faults)]
    scenarios = draw_scenarios(tasks, faults, args.seeds)
    if args.short:
        scenarios = list({scenario.fault: scenario for scenario in reversed(scenarios)}.values())
    signal.signal(signal.SIGTERM, _exit_on_sigterm)
    with tempfile.TemporaryDirectory(prefix="undo-") as folder:
        results = asyncio.run(_run_contestants(modules, Path(folder), scenarios, show=args.show))
    line_counts = {title: count_contestant_lines(module) for title, module in modules.items()}
    print(f"\n{format_tables(results, line_counts)}")


def _build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.undo", description=__doc__)
    add, faults = parser.add_argument, list(Fault.__members__)
    add("--short", action="store_true", help="run one scenario per fault")
    add("--seeds", type=int, nargs="+", default=[1], metavar="N", help="random seeds for fault placement")
    add("--only", nargs="+", metavar="NAME", help=f"{', '.join(CONTESTANTS)}, or your.module")
    add("--faults", nargs="+", choices=faults, default=faults, metavar="FAULT", help=", ".join(faults))
    add("--tasks", type=Path, help="directory of custom task files")
    add("--show", action="store_true", help="list each run with a wrong or avoidable verdict")
    return parser


def _exit_on_sigterm(*_: object) -> None:
    sys.exit("Received SIGTERM; the servers are stopped.")


def _resolve_contestants(names: list[str] | None) -> dict[str, str]:
    """Map titles to contestant modules. Without `names`, return all that are installed."""
    modules = dict[str, str]()
    for name in names or CONTESTANTS:
        module = f"benchmarks.undo.contestants.{name}" if name in CONTESTANTS else name
        try:
            modules[load_contestant(module).title] = module
        except ModuleNotFoundError as missing:
            if names:
                raise
            print(
                f"Skipping {name}: {missing}. benchmarks/undo/README.md explains how to install it.",
                flush=True,
            )
    return modules


async def _run_contestants(
    modules: dict[str, str], folder: Path, scenarios: list[Scenario], *, show: bool
) -> dict[str, list[RunResult]]:
    """Return the results by contestant title. Each contestant has its own servers."""
    started = time.monotonic()
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(THREADS_PER_CONTESTANT * len(modules)))

    async def run_contestant(title: str, directory: Path, stack: DevServers) -> list[RunResult]:
        environment = settings(await asyncio.to_thread(stack.start))
        servers = Servers(
            environment["TEMPORAL_ADDRESS"], environment["RESCIND_LEDGER_ADMIN_DSN"], str(directory)
        )
        async with start_contestant(modules[title], servers) as runner:
            results = await runner.run_all(scenarios)
        print(f"{title}: {len(results)} runs in {time.monotonic() - started:.0f} s", flush=True)
        if overdue := sum(result.was_held_too_long for result in results):
            print(
                f"{title}: {overdue} faults came after their call timed out; raise UNDO_CALL_TIMEOUT",
                flush=True,
            )
        if show and (bad_runs := format_bad_runs(title, results)):
            print(bad_runs, flush=True)
        return results

    with ExitStack() as cleanup:
        tasks = dict[str, asyncio.Task[list[RunResult]]]()
        async with asyncio.TaskGroup() as group:
            for number, title in enumerate(modules):
                stack = _PrivateServers(folder / f"servers-{number}", ui_port=0)
                cleanup.callback(stack.stop)
                tasks[title] = group.create_task(run_contestant(title, folder / f"files-{number}", stack))
    return {title: task.result() for title, task in tasks.items()}


if __name__ == "__main__":
    main()
