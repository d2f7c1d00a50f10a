"""The `ledger` commands use the documented exit codes through both entry points."""

import os
import uuid
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from rescind.cli import ExitCode
from rescind.ledger import install
from tests.rescind.ledger.postgres import Server
from tests.support.forked import run

pytestmark = pytest.mark.parametrize("entry_point", ["rescind ledger", "rescind.ledger"])
both_commands = pytest.mark.parametrize("command", ["install", "verify"])


@pytest.fixture(scope="module")
def postgres() -> Iterator[Server]:
    """A server with an installed ledger and a role that has no privileges."""
    with Server() as server:
        install(server.create_database("ledger"), workers=["worker"])
        with psycopg.connect(server.dsn("ledger")) as connection:
            connection.execute("create role unprivileged login")
        yield server


def run_ledger_command(entry_point: str, *args: str) -> int:
    """Return the exit code, after checking that a failure prints a message and no traceback or password."""
    result = run(["-m", *entry_point.split(), *args], os.environ)
    assert bool(result.err) == bool(result.code)
    assert "Traceback" not in result.err
    assert "hunter2" not in result.err
    return result.code


@both_commands
def test_command_on_intact_ledger_exits_0(entry_point: str, command: str, postgres: Server) -> None:
    """Both commands exit with 0 on an intact ledger."""
    assert run_ledger_command(entry_point, command, "--dsn", postgres.dsn("ledger")) == ExitCode.DONE


@both_commands
def test_unreachable_server_exits_4(entry_point: str, command: str, tmp_path: Path) -> None:
    """A socket directory without a server exits with 4, not with the code of an undone saga."""
    assert run_ledger_command(entry_point, command, "--dsn", f"host={tmp_path}") == ExitCode.UNREACHABLE


@both_commands
def test_malformed_dsn_exits_2_without_echoing_password(entry_point: str, command: str) -> None:
    """A malformed DSN is invalid input and is not echoed."""
    assert run_ledger_command(entry_point, command, "--dsn", "admin:hunter2") == ExitCode.BAD_INPUT


@both_commands
def test_unprivileged_role_exits_4(entry_point: str, command: str, postgres: Server) -> None:
    """A role without privileges cannot use the database."""
    dsn = postgres.dsn("ledger", "unprivileged")
    assert run_ledger_command(entry_point, command, "--dsn", dsn) == ExitCode.UNREACHABLE


@pytest.mark.parametrize("role", ["", "pg_reserved", "rescind_worker"])
def test_install_with_invalid_worker_role_exits_2(entry_point: str, role: str, postgres: Server) -> None:
    """An empty name, a reserved name and the group role itself are invalid input."""
    args = ("install", "--dsn", postgres.dsn("ledger"), "--worker", role)
    assert run_ledger_command(entry_point, *args) == ExitCode.BAD_INPUT


def test_missing_or_newer_schema(entry_point: str, postgres: Server) -> None:
    """`verify` needs an installed ledger, and `install` does not downgrade one."""
    dsn = postgres.create_database(f"ledger_{uuid.uuid4().hex}")
    assert run_ledger_command(entry_point, "verify", "--dsn", dsn) == ExitCode.UNREACHABLE
    install(dsn)
    with psycopg.connect(dsn) as connection:
        connection.execute("update rescind.installed set version = version + 1")
    assert run_ledger_command(entry_point, "install", "--dsn", dsn) == ExitCode.UNREACHABLE
