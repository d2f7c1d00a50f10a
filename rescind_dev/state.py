"""The state file through which other processes find running servers."""

import os
import tempfile
from pathlib import Path

import psutil
from pydantic import BaseModel, ConfigDict, ValidationError

from rescind_dev import ports

FILE = "stack.json"


class Identity(BaseModel, frozen=True):
    """A process ID with the process's start time in seconds, which detects PID reuse."""

    pid: int
    started: float

    @classmethod
    def of(cls, pid: int) -> Identity:
        """Identify the process that has this PID now. Raise `psutil.NoSuchProcess` if there is none."""
        return cls(pid=pid, started=psutil.Process(pid).create_time())

    def process(self) -> psutil.Process | None:
        """Return the process, or None if it has exited or is a zombie."""
        try:
            process = psutil.Process(self.pid)
            # Start times are kept in clock ticks and rounded differently across versions of psutil.
            same = abs(process.create_time() - self.started) < 1.5
            return process if same and process.status() != psutil.STATUS_ZOMBIE else None
        except psutil.NoSuchProcess, psutil.AccessDenied:
            return None


class Service(BaseModel):
    """A server's port and process. `leash` is its watchdog, and `end` names the signal that stops it."""

    model_config = ConfigDict(frozen=True)
    name: str
    port: int
    process: Identity
    leash: Identity
    end: str
    log: Path

    @property
    def address(self) -> str:
        """Host and port, as in `127.0.0.1:5432`."""
        return f"{ports.LOOPBACK}:{self.port}"


class Description(BaseModel):
    """Everything a client needs to use servers that another process started."""

    model_config = ConfigDict(frozen=True)
    directory: Path
    owner: Identity
    ready: bool
    ui_port: int
    temporal: str
    password: str
    services: dict[str, Service]
    notes: tuple[str, ...] = ()

    @property
    def web_ui(self) -> str:
        """The address of Temporal's Web UI."""
        return f"http://{ports.LOOPBACK}:{self.ui_port}"

    def dead(self) -> list[str]:
        """Return the names of the servers that have exited."""
        return [name for name, service in self.services.items() if service.process.process() is None]

    def write(self) -> None:
        """Replace the state file atomically. Only its owner can read it."""
        with tempfile.NamedTemporaryFile("w", dir=self.directory, prefix=FILE, delete=False) as new:
            new.write(self.model_dump_json(indent=2) + "\n")
        Path(new.name).replace(self.directory / FILE)


def recorded[Found: Description](directory: Path, kind: type[Found]) -> Found | None:
    """Return the saved description, even if the servers have stopped, or None if it is unreadable."""
    try:
        return kind.model_validate_json((directory / FILE).read_text())
    except OSError, ValidationError:
        return None


def running[Found: Description](directory: Path | str, kind: type[Found]) -> Found | None:
    """Return the directory's servers if every process is alive and every port accepts connections, else None."""
    servers = recorded(Path(os.path.realpath(directory)), kind)
    if servers is None or not servers.ready or servers.owner.process() is None or servers.dead():
        return None
    listening = [service.port for service in servers.services.values()] + [servers.ui_port]
    return servers if all(map(ports.answers, listening)) else None
