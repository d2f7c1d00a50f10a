"""Count what a saga of five steps costs: `python -m benchmarks.saga_counts [--against REVISION] [--record]`.

Unlike times, the counts hardly depend on the machine or its load. They cover the worker, its client and its ledger
calls, but neither its periodic checks nor the sweep that follows a commit. `make trials` compares them with
`counts.json`. SQL instructions need valgrind.
"""

import argparse
import asyncio
import json
import os
import platform
import subprocess
import sys
import tempfile
import uuid
from collections.abc import Iterator, Mapping, Sequence
from importlib.metadata import version
from pathlib import Path
from typing import TypeAlias

import psycopg
from temporalio.api.workflowservice.v1 import GetSystemInfoRequest

from benchmarks.against_release import CHECKOUT, create_database, extract_revision
from benchmarks.counted_cases import CASES, MEASURES, Counts
from benchmarks.sql_instructions import has_valgrind
from benchmarks.turns import print_table
from benchmarks.variants import connect_with_defaults, run_durable_servers

RECORD = Path(__file__).with_name("counts.json")
ALLOWED_RISE = 0.03

Table: TypeAlias = Mapping[str, Counts]
"""The counts by the title of their case."""


def count_tree(tree: Path, titles: Sequence[str], stacks_folder: Path | None = None) -> Table:
    """Count the cases with the `rescind` package in `tree`, on the servers that the environment names."""
    # The order of a set decides how soon a loop over it ends.
    environment = create_database(f"count_{uuid.uuid4().hex}") | {"PYTHONHASHSEED": "0"}
    with tempfile.NamedTemporaryFile() as output:
        command = [sys.executable, "-m", "benchmarks.counted_cases", output.name, *titles]
        subprocess.run(command, cwd=tree, env=environment, check=True)
        results = json.load(output)
    if stacks_folder:
        stacks_folder.mkdir(parents=True, exist_ok=True)
        for title, (_, stacks) in results.items():
            lines = (f"{stack} {bytecodes}\n" for stack, bytecodes in stacks.items())
            (stacks_folder / f"{title.replace('`', '')}.txt").write_text("".join(lines))
    return {title: counts for title, (counts, _) in results.items()}


def read_versions() -> dict[str, str]:
    """Return the versions that the counts depend on. The compiler changes only with Python's minor version."""
    packages = ("temporalio", "pydantic", "protobuf", "psycopg", "psycopg-pool")
    python, server = platform.python_version().rpartition(".")[0], asyncio.run(_fetch_server_version())
    with psycopg.connect(os.environ["RESCIND_LEDGER_ADMIN_DSN"]) as admin:
        [(build,)] = admin.execute("select version()")  # with its processor and compiler
    programs = {"python": python, "temporal-server": server, "postgresql": build}
    return programs | {name: version(name) for name in packages}


async def _fetch_server_version() -> str:
    service = (await connect_with_defaults()).workflow_service
    return (await service.get_system_info(GetSystemInfoRequest())).server_version


def has_git_history() -> bool:
    """Return whether the checkout is a complete clone."""
    return _run_git("rev-parse", "--is-shallow-repository") == "false"


def _run_git(*arguments: str) -> str:
    command = ["git", *arguments]
    return subprocess.run(
        command, cwd=CHECKOUT, stdout=subprocess.PIPE, text=True, check=False
    ).stdout.strip()


def load_limits(titles: Sequence[str], versions: Mapping[str, str]) -> Table:
    """Return the recorded counts. For other versions than the record's, count the commit that recorded them."""
    record = json.loads(RECORD.read_text())
    if record["versions"] == versions:
        return {title: record["counts"][title] for title in titles}
    if not has_git_history():  # the first commit of a shallow clone would seem to have written the record
        raise RuntimeError(
            f"{RECORD.name} is for {record['versions']}, and this clone lacks the commit that wrote it, so nothing "
            "was compared. Run `git fetch --unshallow`"
        )
    with extract_revision(_run_git("log", "-1", "--format=%H", "--", str(RECORD))) as tree:
        return count_tree(tree, titles)


def find_rises(counts: Table, limits: Table) -> Iterator[tuple[str, str, int, int]]:
    """Yield the case, measure, limit and value of each count that has risen by more than is allowed."""
    for title, row in counts.items():
        for measure, value in row.items():
            if value > limits[title][measure] * (1 + ALLOWED_RISE):
                yield title, measure, limits[title][measure], value


def print_counts(counts: Table, earlier: Table) -> None:
    """Print the table. A count that differs from the earlier one is followed by that one and their ratio."""

    def format_cell(title: str, measure: str) -> str:
        new, old = counts[title][measure], earlier[title][measure]
        return f"{new:,}" if new == old else f"{new:,} ({old:,}: {new / max(old, 1):.3f})"

    measures = [measure for measure in MEASURES if all(measure in row for row in counts.values())]
    rows = ([title, *(format_cell(title, measure) for measure in measures)] for title in counts)
    print_table(["Per saga", *measures], rows)
    for title, measure, _, _ in find_rises(counts, earlier):
        print(f"Rose by more than {ALLOWED_RISE:.0%}: {measure} of {title}: {format_cell(title, measure)}")


def main() -> None:
    """Start temporary servers and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", metavar="REVISION", help="also count this git revision")
    parser.add_argument("--stacks", type=Path, metavar="FOLDER", help="write folded stacks for a flame graph")
    selection = parser.add_mutually_exclusive_group()
    selection.add_argument("--only", nargs="+", default=[""], metavar="TEXT", help="select cases by title")
    selection.add_argument("--record", action="store_true", help=f"write the counts to {RECORD.name}")
    options = parser.parse_args()
    if not has_valgrind():
        if options.record:
            parser.error(
                "--record needs valgrind for SQL instructions. Nothing was counted. Install valgrind"
            )
        print("SQL instructions are left out, because valgrind is not installed.", file=sys.stderr)
    titles = [title for title in CASES if any(text in title for text in options.only)]
    with run_durable_servers():
        earlier = counts = count_tree(CHECKOUT, titles, options.stacks)
        if options.record:
            RECORD.write_text(json.dumps({"versions": read_versions(), "counts": counts}, indent=2) + "\n")
        if options.against:
            with extract_revision(options.against) as tree:
                earlier = count_tree(tree, titles, options.stacks and options.stacks / options.against)
    print_counts(counts, earlier)


if __name__ == "__main__":
    main()
