"""Starts the backend process unless it is running, and keeps it from stopping."""

import asyncio
import fcntl
import subprocess
import sys
from pathlib import Path
from typing import IO

from rescind.mcp._backend._files import BackendFiles, BackendUnavailableError, Endpoints, try_lock
from rescind.mcp._backend._settings import read_idle_timeout, save_retention

_POLL_SECONDS = 0.05
_MAX_STARTS = 3  # of a process that exits without leaving a reason
_MAX_LOG_BYTES = 5_000_000

# Clients kill a server's process group, and some also its descendants. This intermediate process exits immediately,
# so the backend is neither.
_DETACH = "import os, sys; os.posix_spawn(sys.argv[1], sys.argv[1:], os.environ)"
_BACKEND_COMMAND = (sys.executable, "-P", "-m", "rescind.mcp._backend._process")


class Lease:
    """One user's claim on the per-user backend. It lasts until `release`, or until this process exits."""

    def __init__(self, files: BackendFiles) -> None:
        self._files = files
        self._users: IO[str] | None = None

    async def acquire(self) -> Endpoints:
        """Validate the settings, register this user, and wait until the backend is ready."""
        read_idle_timeout()
        try:
            self._files.root.mkdir(mode=0o700, exist_ok=True)
            await asyncio.to_thread(save_retention, self._files)
            self._users = self._files.users.open("a")
        except OSError as error:
            raise self._explain(error) from error
        while not try_lock(self._users, fcntl.LOCK_SH):  # noqa: ASYNC110  (another process holds it)
            await asyncio.sleep(_POLL_SECONDS)
        return await self.wait_until_ready()

    def release(self) -> None:
        """Let the backend stop once its idle timeout has passed."""
        if self._users:
            self._users.close()

    async def wait_until_ready(self) -> Endpoints:
        """Start the backend if no process is running it. Concurrent callers share one start, and its failure."""
        starts = 0
        is_retry = False
        try:
            while (endpoints := self._files.read_endpoints()) is None:
                may_start = starts < _MAX_STARTS
                starts += await asyncio.to_thread(self._try_start, is_retry=is_retry, may_start=may_start)
                is_retry = True
                await asyncio.sleep(_POLL_SECONDS)
        except OSError as error:
            raise self._explain(error) from error
        return endpoints

    def _try_start(self, *, is_retry: bool, may_start: bool) -> bool:
        files = self._files
        with files.process.open("a") as lock:
            if not try_lock(lock, fcntl.LOCK_EX):
                return False
            if is_retry and files.failure.exists():
                raise BackendUnavailableError(f"Rescind's backend did not start. {files.failure.read_text()}")
            if not may_start:
                raise BackendUnavailableError(
                    f"Rescind's backend exited {_MAX_STARTS} times while starting. See {files.log}, and retry."
                )
            files.failure.unlink(missing_ok=True)
            _spawn_backend(files, lock)
        return True

    def _explain(self, error: OSError) -> BackendUnavailableError:
        return BackendUnavailableError(
            f"Cannot start Rescind's backend in {self._files.root}: {error}. Fix that and retry."
        )


def _spawn_backend(files: BackendFiles, lock: IO[str]) -> None:
    """Start the process, which inherits the lock as its standard input, so there is no moment without a holder."""
    files.log.parent.mkdir(exist_ok=True)
    _rotate_logs(files.log.parent)
    with files.log.open("a") as log:
        subprocess.run(  # noqa: S603  (this package's own module)
            [sys.executable, "-I", "-S", "-c", _DETACH, *_BACKEND_COMMAND, files.root],
            stdin=lock,
            stdout=log,
            stderr=log,
            cwd=files.root,
            start_new_session=True,
            check=False,
        )


def _rotate_logs(directory: Path) -> None:
    for log in directory.glob("*.log"):
        if log.stat().st_size > _MAX_LOG_BYTES:
            log.replace(log.with_suffix(".old"))
