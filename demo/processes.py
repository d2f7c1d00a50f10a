"""Runs `worker.py` and `starter.py` as subprocesses. The worker and the console exit whenever the demo does."""

import asyncio
import sys
import threading
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from subprocess import PIPE, STDOUT

from demo._forked_starter import IS_PRELOADED, run_forked_starter
from embedded import Description
from rescind_dev import ports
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

    command = [sys.executable, str(ROOT / "worker.py")]
    return _start_process(Program("worker", command, 0, is_polling, _add_python_path(environment)), log)


def start_console(stack: Description, environment: Mapping[str, str], port: int) -> Leashed:
    """Start the console and wait until it listens."""
    command = [sys.executable, str(ROOT / "starter.py"), "console", "--port", str(port)]
    variables = _add_python_path(environment) | {"RESCIND_WEB_UI_URL": stack.web_ui}
    program = Program("console", command, port, partial(ports.answers, port), variables)
    return _start_process(program, stack.directory / "log" / "console.log")


def _add_python_path(environment: Mapping[str, str]) -> dict[str, str]:
    return dict(environment) | {"PYTHONPATH": str(ROOT), "PYTHONUNBUFFERED": "1"}


def _start_process(program: Program, log: Path) -> Leashed:
    process = launch(program, log)
    try:
        process.wait_until_ready(threading.Event())
    except BaseException:
        stop_process(process)
        raise
    return process


def stop_process(process: Leashed) -> None:
    """Stop a process and wait for it to exit. A worker's running steps get up to ten seconds to finish."""
    process.let_go()
    process.wait_until_gone()


async def run_starter(environment: Mapping[str, str], *args: str) -> tuple[int, str]:
    """Run `starter.py` and return its exit code and output."""
    if IS_PRELOADED.get():
        return await run_forked_starter(environment, args)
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
