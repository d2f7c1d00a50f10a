"""Servers for tests. Each is deleted when its `with` block ends, and stops if this process is killed."""

# pyright: reportPrivateUsage=false
# The helpers of postgres.py and temporal.py are private to the package, not to their modules.

import os
import shutil
import signal
import tempfile
import threading
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Self

from rescind_dev import postgres, temporal
from rescind_dev.errors import StandInFailedError
from rescind_dev.http import ask
from rescind_dev.isolated import isolated
from rescind_dev.ports import LOOPBACK, any_free
from rescind_dev.postgres import _build_postgres_program, _run_initdb
from rescind_dev.processes import Leashed, Program, launch
from rescind_dev.stack import STARTS
from rescind_dev.temporal import _build_dev_server_command

SHUTDOWN_SIGNALS = {"fast": signal.SIGINT, "immediate": signal.SIGQUIT}


class TemporaryPostgres:
    """A PostgreSQL server without passwords, on a Unix socket in the private `directory`.

    Args:
        programs: The directory of PostgreSQL's programs. By default they are found or downloaded.
        tcp: Also listen on a free loopback port, where every local user can connect.
        fsync: Make commits wait for the disk.
    """

    directory: Path

    def __init__(self, programs: Path | None = None, *, tcp: bool = False, fsync: bool = False) -> None:
        self.port = any_free() if tcp else 5432
        self._programs = programs or postgres.binaries()
        self._options = ["-h", LOOPBACK if tcp else "", "-c", f"fsync={'on' if fsync else 'off'}"]
        self._environment = {"PATH": os.defpath}
        self._server: Leashed | None = None

    def __enter__(self) -> Self:
        self.directory = Path(tempfile.mkdtemp(prefix="rescind-ledger-"))
        with ExitStack() as on_failure:
            on_failure.callback(shutil.rmtree, self.directory)
            postgres.give(self.directory, postgres.account(self.directory))
            _run_initdb(self._programs, self.directory / "data", self._environment, ["--auth", "trust"])
            self.start()
            on_failure.pop_all()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.stop("immediate")
        shutil.rmtree(self.directory)

    def start(self) -> None:
        """Start the server and wait until it accepts connections."""
        data = self.directory / "data"

        def is_ready() -> bool:
            try:  # `pg_ctl --wait` reads the same status line
                return (data / "postmaster.pid").read_bytes().rstrip().endswith(b"\nready")
            except FileNotFoundError:
                return False

        options = [*self._options, "-k", str(self.directory)]
        program = _build_postgres_program(
            self._programs, data, self.port, self._environment, options=options, ready=is_ready
        )
        self._server = _start_server(lambda: program, self.directory / "log")

    def stop(self, mode: str = "fast") -> None:
        """Stop the server and keep its data. `mode` is `fast` or `immediate`, as for `pg_ctl`."""
        if self._server:
            _stop_server(self._server, SHUTDOWN_SIGNALS[mode])
            self._server = None


@contextmanager
def run_temporary_temporal() -> Generator[str]:
    """Run an in-memory Temporal dev server without the Web UI, and yield its address."""
    with tempfile.TemporaryDirectory(prefix="rescind-temporal-") as directory:
        environment = temporal.TEST_ENVIRONMENT | isolated(os.environ, Path(directory))
        path = temporal.find_program(environment).path
        log = Path(directory, "log")

        def build_program() -> Program:
            port = any_free()
            http_port = any_free([port])
            command = [*_build_dev_server_command(path, port, http_port, environment), "--headless"]
            command += [f"--dynamic-config-value={setting}" for setting in temporal.TEST_SETTINGS]
            url = f"http://{LOOPBACK}:{http_port}/api/v1/namespaces/default"
            program = Program("temporal", command, port, lambda: ask(url) is not None, environment)
            return temporal.wait_for_banner(program, log)

        server = _start_server(build_program, log)
        try:
            yield server.service.address
        finally:
            _stop_server(server, signal.SIGKILL)  # there is no data to flush


def _start_server(build_program: Callable[[], Program], log: Path, attempts: int = STARTS) -> Leashed:
    try:
        with ExitStack() as on_failure:
            server = launch(build_program(), log)
            on_failure.callback(_stop_server, server, server.program.end)
            server.wait_until_ready(threading.Event())
            on_failure.pop_all()
    except StandInFailedError as error:
        if attempts == 1 or not error.ended:
            raise
        return _start_server(build_program, log, attempts - 1)
    return server


def _stop_server(server: Leashed, stop_signal: signal.Signals) -> None:
    if process := server.service.process.process():
        process.send_signal(stop_signal)
    server.wait_until_gone()
    server.let_go()
