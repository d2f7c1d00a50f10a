"""Restores the recorded ledgers."""

import uuid
from collections.abc import Callable

import psycopg
import pytest

from rescind.ledger import install
from tests.compat.released.compare import FOLDER
from tests.compat.released.samples import add_roles, read_compressed
from tests.compat.released.workers import create_environment
from tests.rescind.ledger.conftest import admin_dsn, server
from tests.rescind.ledger.postgres import Server

__all__ = ["admin_dsn", "server"]

Restore = Callable[[str], dict[str, str]]


@pytest.fixture
def restore(server: Server, admin_dsn: str, release: str) -> Restore:
    """Restore and upgrade a session's ledger, and return its environment. `admin_dsn` creates the shared roles."""

    def restore_ledger(session: str) -> dict[str, str]:
        environment = create_environment(server, uuid.uuid4().hex, address="")
        with psycopg.connect(environment["RESCIND_LEDGER_ADMIN_DSN"]) as connection:
            connection.execute(add_roles(read_compressed(FOLDER / release / f"{session}_ledger.sql.gz")))
        # The examples were recorded with the local stack's login. The other sessions' login keeps its access.
        install(environment["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"] if session == "example" else [])
        return environment

    return restore_ledger
