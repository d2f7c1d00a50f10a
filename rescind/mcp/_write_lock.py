"""File locks between proxies. The kernel releases them if their holder is killed."""

import asyncio
import fcntl
import os
import tempfile
import time
from collections.abc import AsyncGenerator, Generator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import IO

from rescind.mcp._backend import try_lock

_LOCK_POLL_SECONDS = 0.005
_STALE_SECONDS = 3600
"""A younger entry may be one that its process is adding."""


class WriteLock:
    """Admits one exclusive holder or any number of shared ones, across processes."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._in_process = asyncio.Lock()

    @asynccontextmanager
    async def hold(self, *, is_shared: bool = False) -> AsyncGenerator[None]:
        """Wait for the lock and hold it during the block."""
        async with AsyncExitStack() as in_process:
            await in_process.enter_async_context(self._in_process)
            with self.path.open("a") as lock:
                # Whoever holds the second lock is next, so a busy process cannot starve the others.
                with self.path.with_suffix(".next").open("a") as turn:
                    await _acquire(turn, fcntl.LOCK_EX)
                    await _acquire(lock, fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX)
                if is_shared:
                    await in_process.aclose()
                yield


class Roster:
    """A set of names, each of which disappears with the process that added it."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    @contextmanager
    def add(self, name: str) -> Generator[None]:
        """Show a name to all processes during the block."""
        self._directory.mkdir(mode=0o700, exist_ok=True)
        self._delete_stale_entries()
        descriptor, draft = tempfile.mkstemp(dir=self._directory, prefix=".")
        with os.fdopen(descriptor) as entry:
            fcntl.flock(entry, fcntl.LOCK_EX)
            path = Path(draft).replace(self._directory / name)
            try:
                yield
            finally:
                with suppress(FileNotFoundError):
                    if path.stat().st_ino == os.fstat(descriptor).st_ino:  # or the name was added again
                        path.unlink()

    def __contains__(self, name: str) -> bool:
        with suppress(FileNotFoundError), (self._directory / name).open() as entry:
            return not try_lock(entry, fcntl.LOCK_SH)
        return False

    def list_names(self) -> list[str]:
        """Return the names in alphabetical order."""
        return sorted(path.name for path in self._directory.glob("[!.]*") if path.name in self)

    def _delete_stale_entries(self) -> None:
        for path in self._directory.iterdir():
            with suppress(FileNotFoundError):
                if time.time() - path.stat().st_mtime > _STALE_SECONDS and path.name not in self:
                    path.unlink()


async def _acquire(file: IO[str], mode: int) -> None:
    """Poll, because a thread that blocks in `flock` could not be cancelled."""
    while not try_lock(file, mode):  # noqa: ASYNC110  (another process releases it)
        await asyncio.sleep(_LOCK_POLL_SECONDS)
