"""Search the lives of one step, replay one of them, or record them for 0.9.0."""

# ruff: noqa: T201  (this is a command)

import argparse
import asyncio
import logging
import sys
import time
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import rescind_dev  # It starts PostgreSQL, which the copy in an archive cannot.
from tests.rescind.worker.search.declarations import Declaration, Shape, list_declarations
from tests.rescind.worker.search.judge import list_violations
from tests.rescind.worker.search.life import read_lives
from tests.rescind.worker.search.old_layout import add_current_names
from tests.rescind.worker.search.recording import RELEASE_ARCHIVE, Recording, write_recording
from tests.rescind.worker.search.report import Report


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.rescind.worker.search", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    run = commands.add_parser("run", help="Search, write every life as a JSON line, and print a report.")
    run.add_argument(
        "--depth", type=int, help="The most disturbances. By default one, or two if recommended."
    )
    run.add_argument("--output", type=Path, default=Path("build/lives.jsonl"))
    record = commands.add_parser("record", help="Search on 0.9.0, and replace its recorded endings.")
    replay = commands.add_parser("replay", help="Print the trace of one life.")
    replay.add_argument("life", nargs="+", help="Its name in a report.")
    report = commands.add_parser("report", help="Print one report for the output of several runs.")
    report.add_argument("files", nargs="+", type=Path)
    for command in (run, record):
        command.add_argument("patterns", nargs="*", default=["*"], help="Declarations, such as 'keys/key/*'.")
    for command in (run, replay):
        command.add_argument(
            "--library", type=Path, help="Another checkout of Rescind, or a release's archive."
        )
    arguments = parser.parse_args()
    for pattern in getattr(arguments, "patterns", ()):
        if not list_declarations(pattern):
            parser.error(f"{pattern} matches none of: {' '.join(map(str, list_declarations('*')))}")
    return arguments


@asynccontextmanager
async def _open_library(library: Path | None) -> AsyncGenerator[Callable[..., Any]]:
    """Import Rescind from `library`, and yield a function that creates an `Explorer`."""
    if library:
        sys.path.insert(0, str(Path.cwd() / library))
        rescind_dev.__path__.append(
            f"{sys.path[0]}/rescind_dev"
        )  # A release also imports modules that are gone.
    import rescind  # noqa: PLC0415  (the path must be set first)

    add_current_names()
    from tests.rescind.worker.search import engine, explorer  # noqa: PLC0415  (likewise)

    assert not library or Path(rescind.__file__).is_relative_to(sys.path[0]), f"{library} has no Rescind"
    logging.disable()
    async with engine.open_engine() as opened:
        yield partial(explorer.Explorer, opened)


async def _search(arguments: argparse.Namespace) -> None:
    arguments.output.parent.mkdir(parents=True, exist_ok=True)
    async with _open_library(arguments.library) as create_explorer:
        with arguments.output.open("w", encoding="utf-8") as output:
            for declaration in list_declarations(*arguments.patterns):
                started = time.monotonic()
                explorer = create_explorer(declaration, arguments.depth, Recording.read(declaration))
                lines = [f"{life.to_json()}\n" async for life in explorer.search()]
                output.writelines(lines)
                output.flush()
                print(f"{declaration}: {len(lines)} lives in {time.monotonic() - started:.0f} s", flush=True)


async def _record(patterns: list[str]) -> None:
    async with _open_library(RELEASE_ARCHIVE) as create_explorer:
        for declaration in list_declarations(*patterns):
            if not declaration.is_recorded:
                continue
            explorer = create_explorer(declaration, None, Recording())
            lives = [life async for life in explorer.search()]
            write_recording(declaration, lives)
            print(f"{declaration}: {len(lives)} lives", flush=True)


async def _replay(name: str, library: Path | None) -> None:
    declared, shape, *entries = name.split()
    declaration, trace = Declaration.parse(declared), []
    async with _open_library(library) as create_explorer:
        explorer = create_explorer(declaration, 0, Recording.read(declaration))
        try:
            life = await explorer.replay(Shape(*shape.split("/")), entries, trace)
        finally:
            print("\n".join(trace))
    print(f"\nThis run: {life.ending}\n0.9.0: {life.twin}\nA plain saga: {life.plain_books}")
    print(f"Violations: {'; '.join(list_violations(life)) or 'none'}")


def _print_report(files: list[Path]) -> int:
    report = Report(life for file in files for life in read_lives(file))
    print(report)
    return 3 if report.violations else 0


def main() -> int:
    """Return 3 if a report has violations, which tells them from a crash and from wrong arguments."""
    arguments = _parse_arguments()
    match arguments.command:
        case "run":
            asyncio.run(_search(arguments))
            return _print_report([arguments.output])
        case "report":
            return _print_report(arguments.files)
        case "record":
            asyncio.run(_record(arguments.patterns))
        case "replay":
            asyncio.run(_replay(" ".join(arguments.life), arguments.library))
    return 0


if __name__ == "__main__":
    sys.exit(main())
