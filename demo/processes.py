"""Runs `worker.py` and `starter.py` as subprocesses. The worker exits whenever the demo does."""

import asyncio
import sys
import threading
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from subprocess import PIPE, STDOUT

from embedded import Description
from rescind_dev.processes import Leashed, Program, launch

ROOT = Path(__file__).parents[1]


def start_worker(stack: Description, environment: Mapping[str, str]) -> Leashed:
    """Start `worker.py` and wait until it polls. If it fails to start, the error includes the end of its log."""
    log = stack.directory / "log" / "worker.log"
    offset = log.stat().st_size if log.exists() else 0

    def is_polling() -> bool:
        with log.open("rb") as file:
            file.seek(offset)
            return b" polls the task queue" in file.read()

    variables = dict(environment) | {"PYTHONPATH": str(ROOT), "PYTHONUNBUFFERED": "1"}
    worker = launch(
        Program("worker", [sys.executable, str(ROOT / "worker.py")], 0, is_polling, variables), log
    )
    try:
        worker.wait_until_ready(threading.Event())
    except BaseException:
        stop_worker(worker)
        raise
    return worker


def stop_worker(worker: Leashed) -> None:
    """Stop the worker and wait for it to exit. Running steps get up to ten seconds to finish."""
    worker.let_go()
    worker.wait_until_gone()


async def run_starter(environment: Mapping[str, str], *args: str) -> tuple[int, str]:
    """Run `starter.py` and return its exit code and output."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, ROOT / "starter.py", *args, env=dict(environment), stdout=PIPE, stderr=STDOUT
    )
    try:
        output, _ = await process.communicate()
    except asyncio.CancelledError:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
        raise
    return await process.wait(), output.decode(errors="replace")
