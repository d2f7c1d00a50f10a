"""Finds, stops and kills the processes of a per-user backend."""

import asyncio
import contextlib
import fcntl
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import psutil

from rescind_dev.state import Description, recorded


def find_backend_processes(directory: Path) -> list[psutil.Process]:
    """Return the backend process of the private folder `directory`, followed by its descendants."""
    servers = recorded(directory / "backend", Description)
    owner = servers and servers.owner.process()
    with contextlib.suppress(psutil.NoSuchProcess):
        return [owner, *owner.children(recursive=True)] if owner else []
    return []


def is_backend_running(directory: Path) -> bool:
    """Return whether a backend process is starting, running or stopping."""
    with contextlib.suppress(FileNotFoundError), (directory / "backend" / "process.lock").open() as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def stop_backend(directory: Path) -> None:
    """Stop the backend gracefully and wait until it has exited. A remaining user would start it again."""
    deadline, signalled = time.monotonic() + 90, set[int]()
    while is_backend_running(directory):
        assert time.monotonic() < deadline, "the backend did not stop"
        for process in find_backend_processes(directory)[:1]:
            if process.pid not in signalled:
                signalled.add(process.pid)
                with contextlib.suppress(psutil.NoSuchProcess):
                    process.terminate()
        time.sleep(0.05)


def kill_backend(directory: Path) -> None:
    """Kill the backend and its servers without letting any of them clean up, as a reboot does."""
    processes = find_backend_processes(directory)
    for action in (psutil.Process.suspend, psutil.Process.kill):
        for process in processes:
            with contextlib.suppress(psutil.NoSuchProcess):
                action(process)
    deadline = time.monotonic() + 90
    while not all(map(has_exited, processes)):
        assert time.monotonic() < deadline, "a killed process did not exit"
        time.sleep(0.01)


def has_exited(process: psutil.Process) -> bool:
    """A killed process keeps its ports until its last thread has ended."""
    try:
        return process.status() == psutil.STATUS_ZOMBIE and process.num_threads() <= 1
    except psutil.NoSuchProcess:
        return True


async def wait_until(condition: Callable[[], object] | Callable[[], Awaitable[object]]) -> None:
    """Wait for up to 90 seconds until a function, sync or async, returns something true."""
    async with asyncio.timeout(90):
        while not (await result if asyncio.iscoroutine(result := condition()) else result):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
