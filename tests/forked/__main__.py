"""A fork server that preloads the programs under test, whose imports take longer than most tests.

`python -m tests.forked FD` reads jobs from that socket. A job is a JSON object with file descriptors for a status
socket and the standard streams. The forked child runs the program in its main thread and exits normally.
"""

import gc
import json
import os
import runpy
import select
import signal
import socket
import sys
from typing import Any

import starter
import worker
from rescind._core._timings import TIMINGS
from tests.forked import MAX_MESSAGE_BYTES
from tests.rescind import toy_workflows
from tests.rescind.recovery import shelf

PRELOADED_MODULES = (starter, worker, toy_workflows, shelf)


def serve(jobs: socket.socket) -> tuple[dict[str, Any], list[int]]:
    """Fork once per job until the socket closes. Only the child returns, with its job and streams."""
    running: dict[int, tuple[int, socket.socket]] = {}
    while True:
        ready, _, _ = select.select([jobs.fileno(), *running], [], [])
        for pidfd in running.keys() & set(ready):
            report_exit(pidfd, *running.pop(pidfd))
        if jobs.fileno() not in ready:
            continue
        message, files, _, _ = socket.recv_fds(jobs, MAX_MESSAGE_BYTES, 4)
        if not message:
            sys.exit()
        status_fd, *streams = files
        status_socket = socket.socket(fileno=status_fd)
        if not (pid := os.fork()):
            for inherited in (jobs, status_socket, *(other for _, other in running.values())):
                inherited.close()
            for inherited_fd in running:
                os.close(inherited_fd)
            return json.loads(message), streams
        running[os.pidfd_open(pid)] = pid, status_socket
        status_socket.send(b"%d" % pid)
        for stream in streams:
            os.close(stream)


def report_exit(pidfd: int, pid: int, status_socket: socket.socket) -> None:
    """Send a child's exit code to the client, if it is still connected."""
    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    os.close(pidfd)
    with status_socket:
        try:
            status_socket.send(b"%d" % code)
        except BrokenPipeError:
            return


def run_job(job: dict[str, Any], streams: list[int]) -> None:
    """Run the job's program in this process, as a new interpreter would."""
    if job["session"]:
        os.setsid()
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    os.environ.clear()
    os.environ.update(job["environment"])
    os.chdir(job["cwd"])
    for name, seconds in job["timings"].items():
        setattr(TIMINGS, name, seconds)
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
