"""Installing the ledger: once, again, at once, over a newer one, and by command."""

import re
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from rescind._core.ledger._connection import VERSION
from rescind.ledger import Ledger, LedgerNotInstalled, LedgerUnavailable, install
from tests.rescind.ledger.postgres import Server


@pytest.fixture
def empty_dsn(server: Server) -> Iterator[str]:
    yield server.create_database("empty")
    server.drop_database("empty")


@pytest.mark.ci
def test_two_start_at_once(empty_dsn: str) -> None:
    """All succeed, and the ledger is there once."""
    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(install, [empty_dsn] * 4)) == [VERSION] * 4
    with psycopg.connect(empty_dsn) as connection:
        assert connection.execute("select version from rescind.installed").fetchall() == [(VERSION,)]


async def test_worker_on_an_empty_database(empty_dsn: str) -> None:
    """It hears what is missing and the command that mends it."""
    with pytest.raises(LedgerNotInstalled, match=r"has no ledger.*rescind ledger install"):
        await Ledger(empty_dsn).__aenter__()


def test_ledger_of_a_newer_version(empty_dsn: str) -> None:
    """The installer does not touch it; whether it serves this version's workers is its own to say."""
    install(empty_dsn)
    with psycopg.connect(empty_dsn) as connection:
        connection.execute("insert into rescind.installed values (%s, '')", [VERSION + 1])
    with pytest.raises(LedgerNotInstalled, match=rf"version {VERSION + 1}.*up to {VERSION}"):
        install(empty_dsn)


@pytest.mark.ci
def test_install_command_succeeds_or_exits_4_on_wrong_address(empty_dsn: str, unreachable_dsn: str) -> None:
    """An operator installs with one command, and a wrong address is a message with exit code 4."""
    command = [sys.executable, "-m", "rescind", "ledger", "install", "--dsn"]
    worker = ["--worker", "orders_worker"]
    done = subprocess.run([*command, empty_dsn, *worker], check=True, capture_output=True, text=True)
    assert done.stdout == (
        f"The ledger is installed, version {VERSION}.\n"
        "Granted access to orders_worker. If the role is new, set its password with ALTER ROLE.\n"
    )
    failed = subprocess.run([*command, unreachable_dsn], check=False, capture_output=True, text=True)
    assert failed.returncode == 4
    assert "cannot be reached" in failed.stderr
    assert "Traceback" not in failed.stderr


def test_install_on_wrong_address_reports_nothing_changed(unreachable_dsn: str) -> None:
    """The error says that nothing was changed."""
    with pytest.raises(LedgerUnavailable, match="Nothing was changed"):
        install(unreachable_dsn)


@pytest.mark.ci
async def test_errors_hide_a_password_that_libpq_reads_as_the_port_and_database() -> None:
    """No connection is attempted, because the port is not a number."""
    dsn = "postgresql://127.0.0.1:hunter/horse@127.0.0.1/x"
    with pytest.raises(LedgerUnavailable) as installation:
        install(dsn)
    with pytest.raises(LedgerUnavailable) as opening:
        await Ledger(dsn).__aenter__()
    assert not re.search("hunter|horse", f"{installation.value} {opening.value}")
