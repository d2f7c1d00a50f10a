"""Runs a program and kills its process group on timeout or when the parent exits.

A push that outlives its worker could take effect after the step was recorded as not applied. This script leads its own
process group, and its standard input is a pipe that closes when the worker dies. It avoids slow imports.
"""

import os
import select
import signal
import sys
import time
from types import FrameType

_SIGTERM_GRACE_SECONDS = 1.0
"""Maximum delay between SIGTERM, on which git removes its lock files, and SIGKILL."""

_CHILD_CLEANUP_SECONDS = 0.1
"""Time that the program's children get after it exits."""


def main() -> None:
    """Run `SECONDS PROGRAM [ARG ...]` and exit with the program's code, unless the group is killed first."""
    deadline = time.monotonic() + float(sys.argv[1])
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    signal.signal(signal.SIGCHLD, _noop_signal_handler)
    wakeup_read, wakeup_write = os.pipe()
    os.set_blocking(wakeup_write, False)
    signal.set_wakeup_fd(wakeup_write)
    child = os.posix_spawnp(
        sys.argv[2],
        sys.argv[2:],
        os.environ,
        file_actions=[(os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0)],
        setsigdef=[signal.SIGTERM],
    )
    code = _wait_for_exit(child, deadline, [0, wakeup_read])
    if code is None:
        os.killpg(0, signal.SIGTERM)
        _wait_for_exit(child, time.monotonic() + _SIGTERM_GRACE_SECONDS, [wakeup_read])
        time.sleep(_CHILD_CLEANUP_SECONDS)
        os.killpg(0, signal.SIGKILL)
    sys.exit(code)


def _noop_signal_handler(_number: int, _frame: FrameType | None) -> None:
    """Do nothing. SIGCHLD reaches the wakeup pipe only if it has a handler."""


def _wait_for_exit(child: int, deadline: float, watched_fds: list[int]) -> int | None:
    """Return the child's exit code, or None if the deadline passes or standard input closes."""
    while True:
        exited_pid, status = os.waitpid(child, os.WNOHANG)
        if exited_pid:
            return _decode_wait_status(status)
        ready, _, _ = select.select(watched_fds, [], [], max(0.0, deadline - time.monotonic()))
        if not ready or 0 in ready:
            return None
        os.read(ready[0], 1024)


def _decode_wait_status(status: int) -> int:
    code = os.waitstatus_to_exitcode(status)
    return code if code >= 0 else 128 - code


if __name__ == "__main__":
    main()
