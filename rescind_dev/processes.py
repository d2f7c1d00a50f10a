"""Starts servers under a watchdog, waits until they are ready, and stops them."""

import contextlib
import logging
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

import psutil

from rescind_dev.errors import StandInFailedError
from rescind_dev.state import Identity, Service

LEASH = Path(__file__).with_name("_watchdog.py")
START_LIMIT = 60.0  # seconds without progress; a first start on a busy machine takes about five
_MAX_START_PERIODS = 10  # of START_LIMIT each, because a server that hangs can also use the processor
_MIN_CPU_SHARE = 0.005  # a server that uses less of one core is not making progress
STOP_LIMIT = 15.0  # seconds; the watchdog sends SIGKILL after ten
POLL = 0.02  # seconds


@dataclass(frozen=True, slots=True)
class Program:
    """A server process to launch: its command, port and readiness check.

    Attributes:
        name: The name of the service and of its log file.
        end: The signal that stops the process gracefully.
        account: The account to run as, or an empty string for the current user.
        also: The ports of additional services in the same process, by name.
    """

    name: str
    command: list[str]
    port: int
    ready: Callable[[], bool]
    environment: Mapping[str, str]
    end: signal.Signals = signal.SIGTERM
    account: str = ""
    also: Mapping[str, int] = field(default_factory=dict[str, int])


@dataclass(slots=True)
class Leashed:
    """A running server. Its watchdog process, `leash`, stops it when this process exits."""

    program: Program
    leash: subprocess.Popen[bytes]
    service: Service = field(init=False)

    def services(self) -> dict[str, Service]:
        """Return the process's services by name, including those in `Program.also`."""
        additional = {
            name: self.service.model_copy(update={"name": name, "port": port})
            for name, port in self.program.also.items()
        }
        return {self.program.name: self.service, **additional}

    def wait_until_ready(self, given_up: threading.Event) -> None:
        """Wait until the server is ready or `given_up` is set. Raise `StandInFailedError` if it exits or hangs."""
        deadline = time.monotonic() + START_LIMIT
        periods = 1
        cpu_seconds = 0.0
        while not given_up.is_set() and not self.program.ready():
            if self.leash.poll() is not None:
                reason = f"it exited with code {self.leash.returncode}"
                raise StandInFailedError(self.program.name, reason, self.service.log)
            if time.monotonic() > deadline:
                earlier = cpu_seconds
                cpu_seconds = self._read_cpu_seconds()
                if cpu_seconds - earlier < _MIN_CPU_SHARE * START_LIMIT or periods == _MAX_START_PERIODS:
                    reason = f"it was not ready after {periods * START_LIMIT:.0f} seconds"
                    raise StandInFailedError(self.program.name, reason, self.service.log, ended=False)
                logging.getLogger(__name__).warning(
                    "The server %r is still starting. Its log is %s.", self.program.name, self.service.log
                )
                deadline = time.monotonic() + START_LIMIT
                periods = periods + 1
            time.sleep(POLL)

    def _read_cpu_seconds(self) -> float:
        """Return the processor time of the server and its children, one of which may do the work."""
        seconds = 0.0
        for process in psutil.Process(self.leash.pid).children(recursive=True):
            with contextlib.suppress(psutil.Error):
                seconds += sum(process.cpu_times()[:4])
        return seconds

    def let_go(self) -> None:
        """Request a graceful stop without waiting for it."""
        if self.leash.stdin:
            self.leash.stdin.close()

    def wait_until_gone(self) -> None:
        """Wait for the server to exit, and kill it after `STOP_LIMIT` seconds."""
        try:
            self.leash.wait(STOP_LIMIT)
        except subprocess.TimeoutExpired:
            end_all([self.service], patience=0)
            self.leash.wait()


def launch(program: Program, log: Path) -> Leashed:
    """Start the server in its own session, so that Ctrl-C in a terminal reaches only this process."""
    command = leashed_command(program.command, program.end, program.account)
    with log.open("ab") as log_file:
        watchdog = subprocess.Popen(  # noqa: S603 - the caller builds the command
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=log_file,
            env=dict(program.environment),
            start_new_session=True,
        )
    started = Leashed(program, watchdog)
    assert watchdog.stdin is not None  # noqa: S101 - it is a pipe
    assert watchdog.stdout is not None  # noqa: S101 - it is a pipe
    os.register_at_fork(after_in_child=watchdog.stdin.close)  # or a forked child keeps the server running
    line = watchdog.stdout.readline()
    watchdog.stdout.close()
    try:
        service = Service(
            name=program.name,
            port=program.port,
            process=Identity.of(int(line)),
            leash=Identity.of(watchdog.pid),
            end=program.end.name,
            log=log,
        )
    except ValueError, psutil.NoSuchProcess:
        code = watchdog.wait()
        started.let_go()
        raise StandInFailedError(program.name, f"it exited immediately with code {code}", log) from None
    started.service = service
    return started


def leashed_command(command: list[str], end: signal.Signals, account: str = "") -> list[str]:
    """Wrap `command` in the watchdog, which runs it until stdin is closed."""
    return [sys.executable, "-I", "-S", str(LEASH), end.name, account, *command]


def run(command: list[str], environment: Mapping[str, str], *, account: str = "") -> None:
    """Run a command to completion. Raise `subprocess.CalledProcessError`, with its output, if it fails."""
    read_end, write_end = os.pipe()
    try:
        subprocess.run(  # noqa: S603 - the caller builds the command
            leashed_command(command, signal.SIGTERM, account),
            stdin=read_end,
            env=dict(environment),
            check=True,
            capture_output=True,
            text=True,
        )
    finally:
        os.close(read_end)
        os.close(write_end)


def end_all(services: Iterable[Service], *, patience: float = STOP_LIMIT) -> list[str]:
    """Stop the services that are still running, wait for them to exit, and return their names.

    A service is killed after `patience` seconds. An unrelated process that reuses a PID is left alone.
    """
    alive: list[psutil.Process] = []
    names: list[str] = []
    for service in services:
        watchdog = service.leash.process()
        server = service.process.process()
        if watchdog or server:
            names.append(service.name)
        alive += [process for process in (watchdog, server) if process]
        with contextlib.suppress(psutil.NoSuchProcess):
            if watchdog:
                watchdog.terminate()
            elif server:
                server.send_signal(signal.Signals[service.end])
    _, survivors = psutil.wait_procs(alive, timeout=patience)
    for process in survivors:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.kill()
    psutil.wait_procs(survivors, timeout=STOP_LIMIT)
    return names
