"""Starts and stops all servers of one data directory together."""

import fcntl
import os
import secrets
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from types import MappingProxyType, TracebackType
from typing import IO, Self

from rescind_dev import ports, postgres, temporal
from rescind_dev.errors import AlreadyRunningError, StandInError, StandInFailedError
from rescind_dev.isolated import isolated
from rescind_dev.processes import Leashed, Program, end_all, launch
from rescind_dev.state import FILE, Description, Identity, recorded

PORTS = ("temporal", "temporal-http", "ui", "postgres")
_PORTS_FILE = "ports.json"
UI_PORT = 8233
NAMES = {"ui": "the Web UI", "temporal": "Temporal"}
STARTS = 3  # attempts for a server that exits at start: a port that it picks itself may have been taken


class Servers[Found: Description]:
    """The servers of one data directory. They stop when this process exits, even if it is killed.

    Starting a second instance for the directory raises `AlreadyRunningError`. Processes left by a killed instance
    are stopped first, and existing data is reused. If a port is taken, another is chosen and reported in
    `description.notes`. With `ui_port=0`, no server asks for its default port.
    """

    ports: tuple[str, ...] = PORTS
    databases: Mapping[str, str] = MappingProxyType({})
    wanted: Mapping[str, int] = MappingProxyType({})

    def __init__(self, directory: Path | str = ".rescind", *, ui_port: int | None = None) -> None:
        self.directory = Path(os.path.realpath(directory))
        self.ui_port = ui_port
        self._description: Found | None = None
        self._processes: list[Leashed] = []
        self._lock: IO[str] | None = None
        self._state_lock = threading.Lock()
        self._start_aborted = threading.Event()

    @property
    def description(self) -> Found:
        """The servers' addresses and processes. Raises `StandInError` unless they are running."""
        if self._description is None:
            raise StandInError("The servers are not started. Call start() or use the `with` statement.")
        return self._description

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        self.stop()

    def start(self) -> Found:
        """Start the servers and wait until all are ready. On failure, stop them and keep the data."""
        self._start_aborted.clear()
        try:
            self.directory.mkdir(parents=True, exist_ok=True)
            self._take_lock()
        except PermissionError as error:
            raise StandInError(
                f"{self.directory} belongs to another user: {error}. Nothing was started. Use another folder, or "
                "start as the user who owns it."
            ) from error
        try:
            previous = recorded(self.directory, Description)
            notes = left_over_note(end_all(previous.services.values())) if previous else []
            self._start_on_free_ports(notes)
        except BaseException:
            self.stop()
            raise
        return self.description

    def stop(self) -> None:
        """Stop the servers that this instance started and wait for them to exit. The data is kept."""
        if self._lock is not None and self._lock.closed:
            return  # this is a forked child, and the servers belong to its parent
        self._stop_processes()
        self._description = None
        if self._lock is not None:
            (self.directory / FILE).unlink(missing_ok=True)
            self._lock.close()
            self._lock = None

    def _stop_processes(self) -> None:
        for process in self._processes:
            process.let_go()
        for process in self._processes:
            process.wait_until_gone()
        self._processes = []

    def _take_lock(self) -> None:
        """Lock the directory until `stop`. The kernel releases the lock if this process is killed."""
        lock = (self.directory / "lock").open("a+")
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            lock.seek(0)
            holder = lock.read().strip()
            lock.close()
            description = recorded(self.directory, Description)
            web_ui = description.web_ui if description and description.ready else None
            raise AlreadyRunningError(
                self.directory, int(holder) if holder.isdigit() else None, web_ui
            ) from None
        lock.truncate(0)
        lock.write(f"{os.getpid()}\n")
        lock.flush()
        os.register_at_fork(after_in_child=lock.close)  # or a forked child keeps the directory locked
        self._lock = lock

    def _start_on_free_ports(self, notes: list[str]) -> None:
        """Start all servers, and start again with another port if a program takes one before its server listens.

        A reservation only keeps other callers of `ports.choose` away. All servers start again, because they are told
        each other's ports.
        """
        for attempts_left in reversed(range(STARTS)):
            try:
                with ExitStack() as port_reservations:
                    self._start_all(list(notes), port_reservations)
            except StandInFailedError:
                self._stop_processes()
                if not attempts_left or not self._has_lost_a_port():
                    raise
                self._start_aborted.clear()
            else:
                return

    def _has_lost_a_port(self) -> bool:
        """Return True if one of the chosen ports is in use, although this instance's servers have stopped."""
        chosen = ports.remembered(self.directory / _PORTS_FILE)
        return not all(ports.is_free(port) for port in chosen.values())

    def _start_all(self, notes: list[str], port_reservations: ExitStack) -> None:
        environment = isolated(os.environ, self.directory)
        (self.directory / "log").mkdir(parents=True, exist_ok=True)
        server = temporal.find_program(environment)
        # Download now, while Ctrl-C can interrupt it and no server's start timeout is running.
        postgres.binaries(self.directory / "postgres")
        chosen = self._choose_ports(notes, port_reservations)
        if server.note:
            notes.append(server.note)
        self._description = self._build_description(
            Description(
                directory=self.directory,
                owner=Identity.of(os.getpid()),
                ready=False,
                ui_port=chosen.get("ui", 0),
                temporal=server.version,
                password=password(self.directory),
                services={},
                notes=tuple(notes),
            ),
            environment,
        )
        starts: list[Callable[[], object]] = [
            partial(self._start_or_abort, build)
            for build in (
                lambda: self._prepare_postgres(chosen["postgres"], environment),
                lambda: temporal.wait_for_banner(
                    self._prepare_temporal(server, chosen, environment), self.directory / "log/temporal.log"
                ),
                *self._list_extra_programs(chosen, environment),
            )
        ]
        starts += self._list_setup_tasks(environment)
        with ThreadPoolExecutor(len(starts)) as pool:
            futures = [pool.submit(start) for start in starts]
            try:
                for future in futures:
                    future.result()
            except BaseException:
                self._start_aborted.set()
                raise
        self._description = self.description.model_copy(update={"ready": True})
        self._description.write()

    def _build_description(self, found: Description, environment: dict[str, str]) -> Found:
        """Return the description to publish for other processes."""
        raise NotImplementedError

    def _list_extra_programs(
        self, port: dict[str, int], environment: dict[str, str]
    ) -> list[Callable[[], Program]]:
        """Return factories for the servers to run in addition to Temporal and PostgreSQL."""
        del port, environment
        return []

    def _list_setup_tasks(self, environment: dict[str, str]) -> list[Callable[[], object]]:
        """Return setup tasks to run while the servers start."""
        del environment
        return []

    def _choose_ports(self, notes: list[str], reservations: ExitStack) -> dict[str, int]:
        wanted = {"ui": UI_PORT if self.ui_port is None else self.ui_port, **self.wanted}
        if self.ui_port == 0:
            wanted.clear()  # a client that falls back to Temporal's default address must not reach these servers
        chosen = ports.choose(self.ports, self.directory / _PORTS_FILE, wanted, reservations)
        if self.ui_port and chosen["ui"] != self.ui_port:
            raise StandInError(
                f"Port {self.ui_port}, requested for the Web UI, is taken by {ports.holder(self.ui_port)}. Nothing "
                "was started. Stop that program or choose another port; 0 selects any free port."
            )
        notes += [
            f"Port {port} is taken by {ports.holder(port)}, so {NAMES[name]} is on {chosen[name]}."
            for name, port in wanted.items()
            if port and chosen[name] != port
        ]
        return chosen

    def _prepare_postgres(self, port: int, environment: dict[str, str]) -> Program:
        secret = self.description.password
        postgres.create(self.directory, secret, environment)
        return postgres.program(self.directory, port, secret, environment, self.databases)

    def _prepare_temporal(
        self, found: temporal.TemporalProgram, port: dict[str, int], environment: dict[str, str]
    ) -> Program:
        return temporal.program(self.directory, found, port, environment)

    def _start_or_abort(self, build: Callable[[], Program]) -> None:
        try:
            self._launch_with_retries(build())
        except BaseException:
            self._start_aborted.set()
            raise

    def _launch_with_retries(self, program: Program) -> None:
        for attempts_left in reversed(range(STARTS)):
            try:
                self._launch_once(program)
            except StandInFailedError as error:
                if not (error.ended and attempts_left) or self._start_aborted.is_set():
                    raise
            else:
                return

    def _launch_once(self, program: Program) -> None:
        process = launch(program, self.directory / "log" / f"{program.name}.log")
        with self._state_lock:
            self._processes.append(process)
            services = {**self.description.services, **process.services()}
            self._description = self.description.model_copy(update={"services": services})
            self._description.write()
        process.wait_until_ready(self._start_aborted)


def left_over_note(names: list[str]) -> list[str]:
    """Return a note that names the servers left running by a killed process, if there were any."""
    return [f"Stopped servers left over from an earlier run: {', '.join(names)}."] if names else []


def password(directory: Path) -> str:
    """Return the database password. It is generated on first use and saved in a file that only its owner can read."""
    file = directory / "password"
    if not file.exists():
        handle = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(handle, "w") as new:
            new.write(secrets.token_hex(16))
    return file.read_text()


class DevServers(Servers[Description]):
    """The servers of `rescind dev`: Temporal and PostgreSQL."""

    wanted = MappingProxyType({"temporal": 7233})  # the default of Temporal clients

    def _build_description(self, found: Description, environment: dict[str, str]) -> Description:
        del environment
        return found
