"""A fork server that preloads the programs under test, whose imports take longer than most tests.

`python -m tests.support.forked FD` reads jobs from that socket. A job is a pickled dictionary with file
descriptors for a status socket and the standard streams. The forked child runs the program in its main thread and exits
normally.
"""

import gc
import os
import pickle
import runpy
import select
import signal
import socket
import sys
from contextlib import suppress
from typing import Any

import starter
import worker
from rescind._core._timings import TIMINGS
from tests.rescind import toy_workflows
from tests.rescind.recovery import shelf
from tests.support.forked import MAX_MESSAGE_BYTES
from tests.support.sdk_limits import apply_deadlock_limit_after_fork

PRELOADED_MODULES = (starter, worker, toy_workflows, shelf)


def serve(jobs: socket.socket) -> tuple[dict[str, Any], list[int]]:
    """Fork once per job until the socket closes. Only the child returns, with its job and streams."""
    running: dict[int, socket.socket] = {}
    # SIGCHLD wakes the loop. `os.pidfd_open` would be simpler, but conda-forge's Python lacks it.
    signals, wakeup = socket.socketpair()
    wakeup.setblocking(False)
    signal.set_wakeup_fd(wakeup.fileno())
    signal.signal(signal.SIGCHLD, lambda *_: None)
    with signals, wakeup:
        try:
            while True:
                ready, _, _ = select.select([jobs, signals], [], [])
                if signals in ready:
                    signals.recv(4096)
                    report_exits(running)
                if jobs in ready and (job := fork_job(jobs, running)):
                    return job
        finally:
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            signal.set_wakeup_fd(-1)


def fork_job(
    jobs: socket.socket, running: dict[int, socket.socket]
) -> tuple[dict[str, Any], list[int]] | None:
    """Receive a job and fork. The child gets the job and its streams, and the server None."""
    message, files, _, _ = socket.recv_fds(jobs, MAX_MESSAGE_BYTES, 4)
    if not message:
        sys.exit()
    status_fd, *streams = files
    status_socket = socket.socket(fileno=status_fd)
    if not (pid := os.fork()):
        for inherited in (jobs, status_socket, *running.values()):
            inherited.close()
        return pickle.loads(message), streams
    running[pid] = status_socket
    status_socket.send(b"%d" % pid)
    for stream in streams:
        os.close(stream)
    return None


def report_exits(running: dict[int, socket.socket]) -> None:
    """Send the exit code of each child that has ended to its client, if that is still connected."""
    for pid in list(running):
        has_ended, status = os.waitpid(pid, os.WNOHANG)
        if has_ended:
            with running.pop(pid) as status_socket, suppress(BrokenPipeError):
                status_socket.send(b"%d" % os.waitstatus_to_exitcode(status))


def run_job(job: dict[str, Any], streams: list[int]) -> None:
    """Run the job's program in this process, as a new interpreter would."""
    if job["session"]:
        os.setsid()
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    os.environ.clear()
    os.environ.update(job["environment"])
    apply_deadlock_limit_after_fork()
    os.chdir(job["cwd"])
    for name, value in job["timings"].items():
        setattr(TIMINGS, name, value)
    sys.stdin = open(0, closefd=False)  # noqa: SIM115  (a descriptor, which stays open)
    sys.stdout = open(1, "w", closefd=False)  # noqa: SIM115
    sys.stderr = open(2, "w", buffering=1, errors="backslashreplace", closefd=False)  # noqa: SIM115
    sys.stdout.reconfigure(write_through="PYTHONUNBUFFERED" in os.environ)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    first, *args = job["args"]
    if first == "-m":
        module, *args = args
        sys.argv = [module, *args]
        runpy.run_module(module, run_name="__main__", alter_sys=True)
    else:
        sys.argv = [first, *args]
        runpy.run_path(first, run_name="__main__")


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    gc.collect()
    gc.freeze()
    run_job(*serve(socket.socket(fileno=int(sys.argv[1]))))
