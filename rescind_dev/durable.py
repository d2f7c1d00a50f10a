"""Servers for real data: every commit waits for the disk, the ports are random, and there is no Web UI."""

import os
import shutil
import tempfile
from contextlib import ExitStack
from pathlib import Path

from rescind_dev import postgres, temporal
from rescind_dev.errors import StandInError
from rescind_dev.processes import Program
from rescind_dev.stack import Servers
from rescind_dev.state import Description


class DurableServers(Servers[Description]):
    """Temporal and PostgreSQL with `fsync=on`. Temporal keeps closed workflows for `retention_seconds`."""

    ports = ("temporal", "temporal-http", "postgres")

    def __init__(self, directory: Path, *, retention_seconds: int, is_new: bool) -> None:
        """Configure the servers. With `is_new`, what an interrupted first start has left is deleted."""
        super().__init__(directory, ui_port=0)
        self._retention_seconds = retention_seconds
        self._is_new = is_new

    def list_exited(self) -> list[str]:
        """Return the names of the servers that have exited. Unlike `dead`, this is unaffected by clock changes."""
        latest = {process.program.name: process for process in self._processes}  # earlier ones were retried
        return [name for name, process in latest.items() if process.leash.poll() is not None]

    def _start_all(self, notes: list[str], port_reservations: ExitStack) -> None:
        data = self.directory / "postgres"
        if self._is_new:  # Temporal does not finish a schema that it began to create
            shutil.rmtree(data, ignore_errors=True)
            for path in (self.directory / "password", *self.directory.glob("temporal.db*")):
                path.unlink(missing_ok=True)
        else:
            self._require_files("password", "postgres/PG_VERSION", "postgres/complete", "temporal.db")
        super()._start_all(notes, port_reservations)
        if self._is_new:
            sync_to_disk(data / "complete", data, self.directory / "password", self.directory)

    def _require_files(self, *names: str) -> None:
        """Development servers would create missing data again, and the history would silently disappear."""
        if missing := [name for name in names if not (self.directory / name).exists()]:
            raise StandInError(
                f"{self.directory} lacks {', '.join(missing)}. Nothing was started. Restore the folder from a backup, "
                "or delete it to start with an empty history."
            )

    def _build_description(self, found: Description, environment: dict[str, str]) -> Description:
        del environment
        return found

    def _prepare_postgres(self, port: int, environment: dict[str, str]) -> Program:
        secret = self.description.password
        postgres.create(self.directory, secret, environment, fsync=True)
        return postgres.program(self.directory, port, secret, environment, self.databases, fsync=True)

    def _prepare_temporal(
        self, found: temporal.TemporalProgram, port: dict[str, int], environment: dict[str, str]
    ) -> Program:
        return temporal.build_durable_program(
            self.directory, found, port, environment, retention_seconds=self._retention_seconds
        )


def write_durably(path: Path, text: str) -> None:
    """Replace a file atomically and wait for the disk. Only its owner can read it."""
    with tempfile.NamedTemporaryFile("w", dir=path.parent, prefix=f"{path.name}.", delete=False) as new:
        new.write(text)
    sync_to_disk(Path(new.name))
    Path(new.name).replace(path)
    sync_to_disk(path.parent)


def sync_to_disk(*paths: Path) -> None:
    """Wait until the contents of these files and the entries of these folders are on disk."""
    for path in paths:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
