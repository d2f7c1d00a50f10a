"""A temporary PostgreSQL server that tests can stop and restart."""

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Literal

import psycopg
import pytest

from rescind_dev._temporary import TemporaryPostgres
from tests.support.memory_folder import create_memory_folder


class Server(TemporaryPostgres):
    """A temporary server on loopback. `waits_for_disk` turns fsync on."""

    def __init__(self, *, waits_for_disk: bool = False) -> None:
        super().__init__(tcp=True, fsync=waits_for_disk)

    def dsn(self, database: str = "postgres", user: str = "postgres") -> str:
        """Return the DSN for a database and role."""
        return f"postgresql://{user}@127.0.0.1:{self.port}/{database}"

    def create_database(self, name: str) -> str:
        """Create an empty database and return its administrator DSN."""
        with psycopg.connect(self.dsn(), autocommit=True) as connection:
            connection.execute(f'create database "{name}"'.encode())
        return self.dsn(name)

    def create_shared_roles(self) -> None:
        """Create the roles of releases before 0.5.0, to which their dumps refer, with the member `worker`."""
        with psycopg.connect(self.dsn(), autocommit=True) as connection:
            for role in ("rescind_owner", "rescind_reader", "worker login", "rescind_worker role worker"):
                with suppress(psycopg.errors.DuplicateObject):
                    connection.execute(f"create role {role}".encode())

    def drop_database(self, name: str) -> None:
        """Drop a database, disconnecting its clients."""
        with psycopg.connect(self.dsn(), autocommit=True) as connection:
            connection.execute(f'drop database "{name}" with (force)'.encode())


def define_server(scope: Literal["module", "session"]) -> Any:
    """Return a fixture of a running server, whose data stays in memory until the scope ends.

    pytest starts one for each file that defines or imports the fixture, so a test file should choose `module`.
    """

    def server() -> Iterator[Server]:
        with create_memory_folder() as folder, ExitStack() as cleanup:
            Path(folder).chmod(0o711)  # root runs the server under another account
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(tempfile, "tempdir", folder)
                started = cleanup.enter_context(Server())
            started.create_shared_roles()
            yield started

    return pytest.fixture(server, scope=scope)
