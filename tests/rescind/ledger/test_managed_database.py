"""The ledger behind a pooler, on several hosts, with rotating passwords and without administrator rights."""

import asyncio
import os
import socket
from collections.abc import Callable, Iterator

import psutil
import psycopg
import pytest

from rescind._core._timings import TIMINGS
from rescind._core.ledger._install import build_install_sql, load_sql_scripts
from rescind._core.ledger._results import EffectAddress, Go
from rescind.cli._doctor import _check_ledger
from rescind.ledger import Ledger, LedgerNotInstalled, LedgerUnavailable, install
from tests.rescind.ledger.steps import begin
from tests.support.forked import run
from tests.support.polling import wait_until
from tests.support.postgres_cluster import DurablePostgres, run_pgbouncer, run_replicated_ledger

pytestmark = pytest.mark.release

At = Callable[..., EffectAddress]


@pytest.fixture(scope="module")
def database() -> Iterator[DurablePostgres]:
    with DurablePostgres() as server:
        server.install_ledger()
        yield server


async def test_transaction_pooling_leaves_no_session_state(database: DurablePostgres, address: At) -> None:
    """Clients that share one server session leave no setting or prepared statement in it."""
    with run_pgbouncer(database, size=1) as dsn:
        install(f"{dsn} user=postgres")
        for names in ("abcdefg", "hijklmn"):
            async with Ledger(dsn, connections=1) as ledger:
                assert {type(await begin(ledger, address(name))) for name in names} == {Go}
        with psycopg.connect(dsn) as other:
            state = other.execute(
                "select name from pg_prepared_statements union all select name from pg_settings"
                " where source = 'session'"
            )
            assert state.fetchall() == []


async def test_silent_first_host(database: DurablePostgres, address: At) -> None:
    """The second host is used. The timeout is long because it applies to that host too."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        hosts = f"host=127.0.0.1,127.0.0.1 port={silent.getsockname()[1]},{database.port} connect_timeout=20"
        async with Ledger(f"{database.dsn('worker')} {hosts}") as ledger:
            assert isinstance(await begin(ledger, address()), Go)


async def test_server_stops_responding(database: DurablePostgres, address: At, monkeypatch) -> None:
    """The user's timeout also applies on the client. The outcome is unknown, and the next call reconnects."""
    dsn = f"{database.dsn('worker')} application_name=frozen options='-c statement_timeout=20s'"
    async with Ledger(dsn, connections=1) as ledger:
        [(pid,)] = database.sql("select pid from pg_stat_activity where application_name = 'frozen'")
        psutil.Process(pid).suspend()
        try:
            with pytest.raises(LedgerUnavailable, match="21 seconds") as failure:
                await begin(ledger, address())
            assert failure.value.ran is None
            monkeypatch.setattr(TIMINGS, "ledger_acquire_seconds", 60)
            assert isinstance(await begin(ledger, address("b")), Go)
        finally:
            psutil.Process(pid).resume()


async def test_stricter_default_isolation(database: DurablePostgres, address: At) -> None:
    """Concurrent writes to one saga wait for each other instead of failing."""
    dsn = f"{database.dsn('worker')} options='-c default_transaction_isolation=serializable'"
    async with Ledger(dsn) as ledger:
        with psycopg.connect(database.dsn()) as blocker:
            blocker.execute("insert into rescind.saga (id) values (%s)", [address().saga])
            admission = asyncio.ensure_future(begin(ledger, address()))
            await asyncio.to_thread(
                wait_until, lambda: database.sql("select 1 from pg_locks where not granted")
            )
        assert isinstance(await admission, Go)


async def test_password_callback_supplies_current_password_per_connection(
    database: DurablePostgres, address: At, monkeypatch
) -> None:
    """Each new connection uses the current password, and a rejected login is reported as the cause."""
    database.sql("create role rotating login password 'one' in role worker")
    rules = database.directory / "data" / "pg_hba.conf"
    rules.write_text(f"host all rotating 127.0.0.1/32 scram-sha-256\n{rules.read_text()}")
    database.sql("select pg_reload_conf()")
    password = "one"

    async def fetch_password() -> str:
        return password

    async with Ledger(database.dsn("rotating"), connections=1, password=fetch_password) as ledger:
        database.sql(
            "alter role rotating password 'two'",
            "select pg_terminate_backend(pid, 30000) from pg_stat_activity where usename = 'rotating'",
        )
        with pytest.raises(LedgerUnavailable, match="password authentication failed") as failure:
            await begin(ledger, address())
        assert failure.value.ran is False
        password = "two"
        monkeypatch.setattr(TIMINGS, "ledger_acquire_seconds", 60)
        assert isinstance(await begin(ledger, address()), Go)


async def test_installation_without_superuser(address: At) -> None:
    """An upgrade extends the access of the same logins, even if it recreates the objects that recorded it."""
    upgrade = load_sql_scripts() | {
        "new.sql": "create view added as select; create function added() returns int return 1;"
        "select grant_to_workers('added');"
        "revoke all on history from reader; revoke all on all functions in schema rescind from worker;"
    }
    with DurablePostgres() as server:
        server.sql("create role worker login", "create role reader login")
        server.sql("create role dba login", "create database dba owner dba")
        with pytest.raises(LedgerNotInstalled, match="nonexistent"):
            install(server.dsn("dba", "dba"), workers=["nonexistent"])
        install(server.dsn("dba", "dba"), workers=["worker"], readers=["reader"])
        with psycopg.connect(server.dsn("dba", "dba")) as connection:
            connection.execute(build_install_sql(upgrade).encode())
        async with Ledger(server.dsn("worker", "dba")) as ledger:
            assert isinstance(await begin(ledger, address()), Go)
        for login, allowed, denied in (("worker", "added()", "saga"), ("reader", "added", "added()")):
            with psycopg.connect(server.dsn(login, "dba"), autocommit=True) as connection:
                connection.execute(f"select from rescind.{allowed}")
                with pytest.raises(psycopg.errors.InsufficientPrivilege):
                    connection.execute(f"select from rescind.{denied}")


async def test_printed_install_sql_runs_repeatedly_as_createrole_owner(address: At) -> None:
    """An owner with CREATEROLE can run it repeatedly, whatever the login is called."""
    login = 'A"$$;%{x}'
    printed = run(["-m", "rescind", "ledger", "install", "--print-sql", "--worker", login], dict(os.environ))
    with DurablePostgres() as server:
        server.sql("create role dba login createrole", "create database ledger owner dba")
        with psycopg.connect(server.dsn("dba", "ledger"), autocommit=True) as connection:
            for _ in range(2):
                connection.execute(printed.out.encode())
        async with Ledger(server.dsn(login, "ledger")) as ledger:
            assert isinstance(await begin(ledger, address()), Go)


@pytest.mark.parametrize("synchronous", [False, True])
async def test_doctor_on_replication(synchronous: bool) -> None:
    """It warns only about an asynchronous standby, and finds the primary although the standby is listed first."""
    with run_replicated_ledger(synchronous=synchronous) as pair:
        dsn = f"{pair.primary.dsn('worker')} host=127.0.0.1,127.0.0.1 port={pair.standby.port},{pair.primary.port}"
        findings = {finding.subject: finding async for finding in _check_ledger(dsn)}
    assert findings["replication"].is_warning is not synchronous
