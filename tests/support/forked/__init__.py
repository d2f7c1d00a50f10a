"""Runs the project's programs from their command lines without paying for their imports each time.

On Linux, Python programs are forked from a server that has preloaded the modules (see `__main__.py`), and get the
test's current `TIMINGS`. Other programs and platforms use an ordinary subprocess, which keeps the real values.
"""

import atexit
import functools
import os
import pickle
import socket
import subprocess
import sys
import tempfile
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import IO

from typing_extensions import override

from rescind._core._timings import TIMINGS

ROOT = Path(__file__).parents[3]
MAX_MESSAGE_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The exit code and output of a command."""

    code: int
    out: str
    err: str


def run(command: Sequence[str], environment: Mapping[str, str], *, timeout: float = 100) -> CommandResult:
    """Run a program to completion, or kill it after `timeout` seconds."""
    with tempfile.TemporaryFile("w+") as out, tempfile.TemporaryFile("w+") as err:
        with start(command, environment, out=out, err=err) as process:
            try:
                code = process.wait(timeout)
            except BaseException:
                process.kill()
                raise
        out.seek(0)
        err.seek(0)
        return CommandResult(code, out.read(), err.read())


def start(
    command: Sequence[str],
    environment: Mapping[str, str],
    *,
    out: IO[str] | None = None,
    err: IO[str] | None = None,
    cwd: Path = ROOT,
    session: bool = False,
) -> subprocess.Popen[str]:
    """Start a program with empty standard input.

    Args:
        command: `x.py`, `-m MODULE` or the path of an executable, followed by its arguments.
        environment: The complete environment. Nothing is inherited.
        out: The file for standard output. None creates a pipe.
        err: The file for standard error. None merges it into standard output.
        cwd: The working directory.
        session: Whether to start a new session and process group.
    """
    is_python = command[0] == "-m" or command[0].endswith(".py")
    if is_python and sys.platform == "linux":
        return _ForkedProcess(command, environment, out, err, cwd, session=session)
    return subprocess.Popen(
        [sys.executable, *command] if is_python else command,
        env=environment,
        cwd=cwd,
        stdin=subprocess.DEVNULL,
        stdout=out or subprocess.PIPE,
        stderr=err or subprocess.STDOUT,
        start_new_session=session,
        text=True,
    )


@contextmanager
def kill_on_exit(process: subprocess.Popen[str]) -> Generator[subprocess.Popen[str]]:
    """Kill the process and close its output pipe when the block exits."""
    try:
        yield process
    finally:
        process.kill()
        process.wait()
        if process.stdout:
            process.stdout.close()


def read_until(process: subprocess.Popen[str], text: str) -> str:
    """Read and return the process's output up to the first line that contains `text`."""
    assert process.stdout is not None
    output = ""
    for line in process.stdout:
        output += line
        if text in line:
            return output
    raise AssertionError(f"the process exited without printing {text!r}: {output}")


class _ForkedProcess(subprocess.Popen[str]):
    """A child of the fork server, which reports the child's PID and exit code over a socket."""

    def __init__(
        self,
        command: Sequence[str],
        environment: Mapping[str, str],
        out: IO[str] | None,
        err: IO[str] | None,
        cwd: Path,
        *,
        session: bool,
    ) -> None:
        self.args, self.returncode = command, None
        self.stdin = self.stdout = self.stderr = None
        write_fd = os.dup(out.fileno()) if out else self._pipe()
        job = {
            "args": command,
            "environment": dict(environment),
            "cwd": str(cwd),
            "session": session,
            "timings": asdict(TIMINGS),
        }
        self._status_socket, status_sender = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with status_sender, Path(os.devnull).open() as devnull:
            files = [status_sender.fileno(), devnull.fileno(), write_fd, err.fileno() if err else write_fd]
            socket.send_fds(_start_fork_server()[0], [pickle.dumps(job)], files)
        os.close(write_fd)
        self.pid = int(self._status_socket.recv(20))

    def _pipe(self) -> int:
        read_fd, write_fd = os.pipe()
        self.stdout = os.fdopen(read_fd)
        return write_fd

    @override
    def poll(self) -> int | None:
        try:
            return self.wait(0)
        except subprocess.TimeoutExpired:
            return None

    @override
    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            self._status_socket.settimeout(timeout)
            try:
                self.returncode = int(self._status_socket.recv(20))
            except (TimeoutError, BlockingIOError):
                raise subprocess.TimeoutExpired(self.args, timeout or 0) from None
            self._status_socket.close()
        return self.returncode

    @override
    def communicate(self, input: str | None = None, timeout: float | None = None) -> tuple[str, str]:
        output = ""
        if self.stdout and not self.stdout.closed:
            with self.stdout:
                output = self.stdout.read()
        self.wait(timeout)
        return output, ""


@functools.cache
def _start_fork_server() -> tuple[socket.socket, subprocess.Popen[bytes]]:
    """Start the fork server, which exits when this process does."""
    client_end, server_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with server_end:
        command = [sys.executable, "-m", "tests.support.forked", str(server_end.fileno())]
        server = subprocess.Popen(command, cwd=ROOT, pass_fds=[server_end.fileno()], start_new_session=True)
    atexit.register(_stop_fork_server, client_end, server)
    return client_end, server


def _stop_fork_server(connection: socket.socket, server: subprocess.Popen[bytes]) -> None:
    connection.close()
    with suppress(subprocess.TimeoutExpired):
        server.wait(5)
