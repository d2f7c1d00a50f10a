"""What only one test process on this machine may do at a time."""

import fcntl
import os
import tempfile
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def alone(what: str) -> Generator[None]:
    """Wait until no other process is in such a block; the kernel ends it with its process."""
    with (Path(tempfile.gettempdir()) / f"rescind-tests-{what}-{os.getuid()}").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
