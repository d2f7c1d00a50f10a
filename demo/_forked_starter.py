"""Runs `starter.py` in forks of one process that has imported it, which saves the demo seconds for each command."""

import asyncio
import multiprocessing
import os
import signal
import sys
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from multiprocessing import forkserver
from tempfile import NamedTemporaryFile

from embedded import adopt

IS_PRELOADED = ContextVar("IS_PRELOADED", default=False)
_WORKFLOWS = ("book_trip", "fulfil_order", "provision_environment")
_PRELOADED = ["starter", "activities.catalogue", "rescind.planner", "pydantic_ai.models.openai"]
_POLL_SECONDS = 0.05


@contextmanager
def preload_starter() -> Generator[None]:
    """Begin the imports in the background. The process exits with the demo, and leaves Ctrl-C to it."""
    forkserver.set_forkserver_preload([*_PRELOADED, *(f"workflows.{name}" for name in _WORKFLOWS)])
    handler = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        forkserver.ensure_running()
    finally:
        signal.signal(signal.SIGINT, handler)
    token = IS_PRELOADED.set(True)
    try:
        yield
    finally:
        IS_PRELOADED.reset(token)


async def run_forked_starter(environment: Mapping[str, str], args: Sequence[str]) -> tuple[int, str]:
    """Return the command's exit code and output. Cancellation kills it."""
    with NamedTemporaryFile("r", errors="replace") as output:
        fork = multiprocessing.get_context("forkserver").Process(
            target=_run_starter, args=(dict(environment), args, output.name)
        )
        fork.start()
        try:
            while fork.exitcode is None:  # noqa: ASYNC110  (a process of `multiprocessing` cannot be awaited)
                await asyncio.sleep(_POLL_SECONDS)
            return fork.exitcode, output.read()
        finally:
            if fork.is_alive():
                fork.kill()


def _run_starter(environment: Mapping[str, str], args: Sequence[str], output: str) -> None:
    import starter  # noqa: PLC0415  (only the fork needs it)
    from rescind.cli import run  # noqa: PLC0415

    descriptor = os.open(output, os.O_WRONLY)
    for stream in (sys.stdout, sys.stderr):
        os.dup2(descriptor, stream.fileno())
    adopt(environment)
    sys.argv = ["starter.py", *args]
    run(starter.app)
