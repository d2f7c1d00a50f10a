"""Times the start of the commands: `python -m benchmarks.cli_startup`.

`rescind --help` is compared with importing Typer and Rich, and the commands that read with those of the last release.
"""

import asyncio
import os
import resource
import statistics
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from temporalio.client import Client

from benchmarks.against_release import CHECKOUT, LAST_RELEASE, extract_revision
from benchmarks.retention import run_saga
from benchmarks.variants import run_durable_servers
from rescind._core.temporal_reads._namespace import fetch_namespace_id
from rescind.ledger import Ledger

ROUNDS = 9
SAGAS = 20
HELP_TARGET = 2
READING_TARGET = 0.5
READING_COMMANDS = (("list",), ("show", "order-0"), ("unresolved",))
# `import rich` loads almost nothing. `typer.rich_utils` imports the parts of Rich that print any Typer program's help.
HELP_BASELINE = ("-c", "import typer, typer.rich_utils")


@dataclass(frozen=True)
class Program:
    """Python's arguments, and the folder whose `rescind` package it imports."""

    folder: Path
    arguments: tuple[str, ...]

    def measure(self, bytecode_cache: str) -> float:
        """Run with cached bytecode, as after an installation, and return the seconds of CPU time."""
        environment = os.environ | {"PYTHONPYCACHEPREFIX": bytecode_cache, "PYTHONDONTWRITEBYTECODE": ""}
        command = [sys.executable, *self.arguments]
        before = read_child_seconds()
        subprocess.run(command, cwd=self.folder, env=environment, stdout=subprocess.DEVNULL, check=True)
        return read_child_seconds() - before


def read_child_seconds() -> float:
    """Return the CPU time of the child processes that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def compare(program: Program, baseline: Program, cache: str) -> float:
    """Return the median ratio of alternating runs, after one round that fills the cache."""
    ratios = [program.measure(cache) / baseline.measure(cache) for _ in range(ROUNDS + 1)]
    return statistics.median(ratios[1:])


async def commit_sagas() -> None:
    """Give the commands something to print."""
    namespace_id = await fetch_namespace_id(await Client.connect(os.environ["TEMPORAL_ADDRESS"]))
    async with Ledger(os.environ["RESCIND_LEDGER_DSN"]) as ledger:
        for number in range(SAGAS):
            await run_saga(ledger, f"{namespace_id}/order-{number}/run")


def main() -> None:
    """Start temporary servers, and print each ratio of CPU time."""
    with (
        tempfile.TemporaryDirectory(prefix="startup-") as cache,
        extract_revision(LAST_RELEASE) as release,
        run_durable_servers(),
    ):
        asyncio.run(commit_sagas())
        overview = Program(CHECKOUT, ("-m", "rescind", "--help"))
        ratio = compare(overview, Program(CHECKOUT, HELP_BASELINE), cache)
        print(f"`rescind --help`: {ratio:.2f} times the import of Typer and Rich (target: {HELP_TARGET}).")
        for words in READING_COMMANDS:
            arguments = ("-m", "rescind", *words)
            ratio = compare(Program(CHECKOUT, arguments), Program(release, arguments), cache)
            print(
                f"`rescind {words[0]}`: {ratio:.2f} times that of {LAST_RELEASE} (target: {READING_TARGET})."
            )


if __name__ == "__main__":
    main()
