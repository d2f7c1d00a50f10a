"""Starts the programs that tests run, each with a log file and the running test's SDK limits.

On Linux, Python programs are forked from a server that has preloaded the modules (see `__main__.py`), which saves
their imports. They get the test's current `TIMINGS`. Other programs and platforms use an ordinary subprocess,
which keeps the real values.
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
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import IO, override

from rescind._core._timings import TIMINGS
from tests.support.logs import open_log
from tests.support.sdk_limits import add_deadlock_limit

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
    command: Sequence[str | Path],
    environment: Mapping[str, str],
    *,
    out: IO[str] | None = None,
    err: IO[str] | None = None,
    cwd: Path = ROOT,
    session: bool = False,
    has_input: bool = False,
) -> subprocess.Popen[str]:
    """Start a program. Its output goes to a file, so it never blocks on a pipe that the test has stopped reading.

    Args:
        command: `x.py`, `-m MODULE` or the path of an executable, followed by its arguments.
        environment: The complete environment. Nothing is inherited.
        out: The file for standard output. None creates a log, which the result's `stdout` follows.
        err: The file for standard error. None merges it into standard output.
        cwd: The working directory.
        session: Whether to start a new session and process group.
        has_input: Whether standard input is a pipe instead of empty. Such a program is not forked.
    """
    words = [str(word) for word in command]
    environment = add_deadlock_limit(environment)
    is_python = words[0] == "-m" or words[0].endswith(".py")
    with ExitStack() as opened:
        reader = None
        if out is None:
            out, reader = open_log("-".join(Path(word).name for word in words[:3])[:60])
            opened.enter_context(out)
        if is_python and sys.platform == "linux" and not has_input:
            process = _ForkedProcess(words, environment, out, err or out, cwd, session=session)
        else:
            process = _LoggedProcess(
                [sys.executable, *words] if is_python else words,
                env=environment,
                cwd=cwd,
                stdin=subprocess.PIPE if has_input else subprocess.DEVNULL,
                stdout=out,
                stderr=err or out,
                start_new_session=session,
                text=True,
                bufsize=1,
            )
    process.stdout = reader
    return process


@contextmanager
def kill_on_exit(process: subprocess.Popen[str]) -> Generator[subprocess.Popen[str]]:
    """Kill the process and close its log when the block exits."""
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


class _LoggedProcess(subprocess.Popen[str]):
    """A process whose `stdout` follows a log."""

    @override
    def communicate(self, input: str | None = None, timeout: float | None = None) -> tuple[str, str]:
        assert input is None, "write to `stdin` instead"
        self.wait(timeout)
        if self.stdout is None or self.stdout.closed:
            return "", ""
        with self.stdout:
            return self.stdout.read(), ""


class _ForkedProcess(_LoggedProcess):
    """A child of the fork server, which reports the child's PID and exit code over a socket."""

    def __init__(
        self,
        command: Sequence[str],
        environment: Mapping[str, str],
        out: IO[str],
        err: IO[str],
        cwd: Path,
        *,
        session: bool,
    ) -> None:
        self.args, self.returncode = command, None
        self.stdin = self.stdout = self.stderr = None
        job = {
            "args": command,
            "environment": dict(environment),
            "cwd": str(cwd),
            "session": session,
            "timings": asdict(TIMINGS),
        }
        self._status_socket, status_sender = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with status_sender, Path(os.devnull).open() as devnull:
            files = [status_sender.fileno(), devnull.fileno(), out.fileno(), err.fileno()]
            socket.send_fds(_start_fork_server()[0], [pickle.dumps(job)], files)
        self.pid = int(self._status_socket.recv(20))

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
            except TimeoutError, BlockingIOError:
                raise subprocess.TimeoutExpired(self.args, timeout or 0) from None
            self._status_socket.close()
        return self.returncode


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
