"""Gives each program a log file, and keeps the logs of a failed test in `build/test-results/logs/`.

A failure keeps its report and every log that has changed since the test's file began: those of its programs, those
of the local servers, and each `*.log` below pytest's temporary folder. The files are written as soon as the test
fails, so an interrupted run has them too.
"""

import atexit
import fcntl
import io
import itertools
import os
import re
import shutil
import tempfile
import threading
import time
from collections.abc import Generator, Iterator
from contextlib import suppress
from functools import cache, wraps
from pathlib import Path
from typing import IO, override

import pytest

from rescind_dev.processes import Leashed

_MAX_KEPT_BYTES = 20 * 2**20
_POLL_SECONDS = 0.01
_FILE_STARTED_AT = pytest.StashKey[float]()
_NUMBERS = itertools.count(1)
# Read on import, because a server fixture redirects it to a folder that ends with its test file.
_TEMPORARY_ROOT = tempfile.gettempdir()


@cache
def _get_folder() -> Path:
    folder = tempfile.mkdtemp(prefix="rescind-test-logs-", dir=_TEMPORARY_ROOT)
    owner = os.getpid()
    atexit.register(lambda: os.getpid() == owner and shutil.rmtree(folder, ignore_errors=True))
    return Path(folder)


def _make_file_name(text: str) -> str:
    return re.sub(r"[^\w.-]+", "_", text)[-180:]


def _choose_path(name: str) -> Path:
    return _get_folder() / f"{next(_NUMBERS)}-{_make_file_name(name.removesuffix('.log'))}.log"


def keep_log(log: Path) -> None:
    """Keep an existing log for a failure's report, even if its folder is deleted before the test ends."""
    link = _choose_path(f"{log.parent.name}-{log.name}")
    try:
        link.hardlink_to(log)
    except OSError:  # the log is on another file system
        link.symlink_to(log)


def open_log(name: str) -> tuple[IO[str], IO[str]]:
    """Return the writing and the reading end of a new log file.

    They behave like the ends of a pipe, except that the writer never blocks if nobody reads. A read waits for more
    output until every process has closed the writing end, so close it after starting the program.
    """
    path = _choose_path(name)
    writer = path.open("a")
    fcntl.flock(writer, fcntl.LOCK_EX)  # the lock lasts as long as any copy of the descriptor
    return writer, io.TextIOWrapper(io.BufferedReader(_LogReader(path)), "utf-8", errors="replace")


class _LogReader(io.RawIOBase):
    """Follows a log until its writer's lock is released."""

    def __init__(self, path: Path) -> None:
        self._file = io.FileIO(path)

    @override
    def readable(self) -> bool:
        return True

    @override
    def readinto(self, buffer) -> int:
        while True:
            has_writer = self._has_writer()  # before the read, so that the last output is not missed
            count = self._file.readinto(buffer)
            if count or not has_writer:
                return count
            time.sleep(_POLL_SECONDS)

    @override
    def close(self) -> None:
        self._file.close()
        super().close()

    def _has_writer(self) -> bool:
        try:
            fcntl.flock(self._file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        return False


def pytest_configure() -> None:
    """Keep the log of every local server that this process starts. Most are in folders that go with the server."""
    wait_until_ready = Leashed.wait_until_ready

    @wraps(wait_until_ready)  # a test compares its signature with the released one
    def keep_log_and_wait(server: Leashed, given_up: threading.Event) -> None:
        keep_log(server.service.log)
        wait_until_ready(server, given_up)

    Leashed.wait_until_ready = keep_log_and_wait


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    # A file's modification time comes from a coarser clock, which can be slightly behind.
    item.getparent(pytest.Module).stash.setdefault(_FILE_STARTED_AT, time.time() - 1)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        name = _make_file_name(f"{item.nodeid}-{report.when}-{time.strftime('%d-%H%M%S')}")
        folder = item.config.rootpath / "build/test-results/logs" / name
        _save_failure(item, report, folder)
        report.sections.append(("Kept logs", str(folder)))
    return report


def _save_failure(item: pytest.Item, report: pytest.TestReport, folder: Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    parts = [item.nodeid, report.longreprtext, *(f"--- {title}\n{text}" for title, text in report.sections)]
    (folder / "failure.txt").write_text("\n\n".join(parts), "utf-8", errors="replace")
    since = item.getparent(pytest.Module).stash.get(_FILE_STARTED_AT, 0)
    saved = set[tuple[int, int]]()
    for root in (item.config._tmp_path_factory.getbasetemp(), _get_folder()):
        for log in _find_logs(root):
            with suppress(OSError), log.open("rb") as file:  # a program may be deleting its folder
                status = os.fstat(file.fileno())
                identity = (status.st_dev, status.st_ino)  # a kept log is a link to one that may still exist
                if status.st_mtime < since or identity in saved:
                    continue
                saved.add(identity)
                file.seek(max(0, status.st_size - _MAX_KEPT_BYTES))
                (folder / _make_file_name(str(log.relative_to(root)))).write_bytes(file.read())


def _find_logs(root: Path) -> Iterator[Path]:
    for parent, _, names in os.walk(root):  # unlike `rglob`, it skips a folder that is being deleted
        yield from (Path(parent, name) for name in names if name == "log" or name.endswith(".log"))
