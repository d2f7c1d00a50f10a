"""What the roles of workers and readers may do, and everything else that they may not."""

import subprocess
from collections.abc import Callable

import psycopg
import pytest

from rescind._core.ledger._results import EffectAddress
from rescind.cli._doctor import _check_ledger
from rescind.ledger import Ledger, install
from rescind_dev.postgres import binaries
from tests.rescind.ledger.postgres import Server
from tests.rescind.ledger.steps import applied

pytestmark = pytest.mark.ci

PROBES = {"worker": "serves()", "reader": "history", "admin": "saga"}
TABLES = ("saga", "effect", "journal", "gate", "installed")
FORBIDDEN = (
    *(f"select * from rescind.{table}" for table in (*TABLES, "sagas", "effects", "history")),
    *(f"insert into rescind.{table} select * from rescind.{table}" for table in TABLES),
    *(f"delete from rescind.{table}" for table in TABLES),
    *(f"truncate rescind.{table}" for table in TABLES),
    *(f"drop table rescind.{table}" for table in TABLES),
    *(f"alter table rescind.{table} disable trigger all" for table in TABLES),
    *(f"lock table rescind.{table}" for table in TABLES),
    "update rescind.saga set epoch = 0",
    "update rescind.effect set state = 'undone'",
    "update rescind.journal set event = ''",
    "create table rescind.mine (a int)",
    "create table public.mine (a int)",
    "create schema mine",
    "create role mine",
    "create function rescind.mine() returns int language sql as 'select 1'",
    "create or replace function rescind.serves() returns jsonb language sql as $$ select '{}'::jsonb $$",
    "alter function rescind.serves() security invoker",
    "drop function rescind.serves()",
    "drop schema rescind cascade",
    "grant rescind_owner to current_user",
    "grant select on rescind.saga to public",
    "set role rescind_owner",
    "set role postgres",
    "set session authorization postgres",
    "set session_replication_role = replica",
    "alter role current_user superuser",
    "select rescind.enter('a', 0)",
    "select rescind.save_effect(null, null)",
    "select rescind.store('x', null, null, null, null)",
    "copy rescind.saga to stdout",
    "select pg_read_file('/etc/passwd')",
)


@pytest.mark.parametrize("statement", FORBIDDEN)
def test_worker_tries_everything_else(server: Server, admin_dsn: str, statement: str) -> None:
    """A worker's login runs the protocol's functions and is refused everything else."""
    assert admin_dsn
    with (
        psycopg.connect(server.dsn("ledger", "worker")) as connection,
        pytest.raises(psycopg.errors.InsufficientPrivilege),
    ):
        connection.execute(statement.encode())


async def test_worker_with_functions_of_its_own(
    ledger: Ledger, server: Server, address: Callable[..., EffectAddress]
) -> None:
    """A temporary table that is called like one of ours is not the one that the functions write to."""
    at = address()
    await applied(ledger, at)
    with psycopg.connect(server.dsn("ledger", "worker"), autocommit=True) as connection:
        connection.execute("create temporary table saga (id text)")
        connection.execute("set search_path = pg_temp, rescind")
        shown = connection.execute("select rescind.show(%s)", (at.saga,)).fetchone()
    assert shown is not None
    assert shown[0]["saga"]["id"] == at.saga


def test_reader_role_can_read_views_but_not_tables_or_functions(server: Server, admin_dsn: str) -> None:
    """A reader's login reads the views, and can neither read a table nor run a function."""
    assert admin_dsn
    with psycopg.connect(server.dsn("ledger", "reader"), autocommit=True) as connection:
        for view in ("sagas", "effects", "standing", "history"):
            connection.execute(f"select * from rescind.{view}".encode())
        for refused in (
            "select * from rescind.saga",
            "select rescind.promote('a', false)",
            "delete from rescind.effects",
        ):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                connection.execute(refused.encode())


def create_admin(server: Server, database: str, kind: str) -> str:
    """Create a database and its administrator, and return the administrator's DSN."""
    with psycopg.connect(server.dsn(), autocommit=True) as connection:
        connection.execute(f"create role {database}_admin login {kind}".encode())
        connection.execute(f"create database {database} owner {database}_admin".encode())
    return server.dsn(database, f"{database}_admin")


def list_access(server: Server, database: str, prefix: str) -> set[str]:
    """Return which of the logins `PREFIX_worker`, `PREFIX_reader` and `PREFIX_admin` can use the database's ledger."""
    allowed = set(PROBES)
    for login, probe in PROBES.items():
        with psycopg.connect(server.dsn(database, f"{prefix}_{login}")) as connection:
            try:
                connection.execute(f"select from rescind.{probe}".encode())
            except psycopg.errors.InsufficientPrivilege:
                allowed.remove(login)
    return allowed


def test_new_ledgers_on_one_server_share_no_access(server: Server) -> None:
    """The server also has the shared roles of an earlier release, and a second installation names no logins."""
    for name in ("blue", "green"):
        install(
            dsn := create_admin(server, name, "createrole"),
            workers=[f"{name}_worker"],
            readers=[f"{name}_reader"],
        )
        install(dsn)
    assert list_access(server, "blue", "blue") == list_access(server, "green", "green") == set(PROBES)
    assert list_access(server, "blue", "green") == list_access(server, "green", "blue") == set()
    with psycopg.connect(server.dsn("blue", "worker")) as member_of_shared_role:
        assert member_of_shared_role.execute(
            "select has_schema_privilege('rescind', 'usage')"
        ).fetchall() == [(False,)]


def test_functions_do_not_run_as_the_installing_superuser(admin_dsn: str) -> None:
    query = "select distinct rolsuper or rolcanlogin from pg_proc, pg_roles r where r.oid = proowner and prosecdef"
    with psycopg.connect(admin_dsn) as connection:
        assert connection.execute(query).fetchall() == [(False,)]


def test_installer_takes_a_restored_ledger_from_the_superuser(server: Server, admin_dsn: str) -> None:
    dump = subprocess.check_output([binaries() / "pg_dump", "--format=custom", admin_dsn])
    dsn = server.create_database("restored")
    subprocess.run([binaries() / "pg_restore", "--no-owner", "--no-acl", "-d", dsn], input=dump, check=True)
    install(dsn, workers=["restored_worker"])
    test_functions_do_not_run_as_the_installing_superuser(dsn)
    with psycopg.connect(server.dsn("restored", "restored_worker")) as worker:
        worker.execute("select rescind.compare_sweep_count('n', null, true)")


async def test_doctor_warns_only_while_a_shared_role_has_access(server: Server) -> None:
    async def list_warnings() -> list[str]:
        return [
            item.subject async for item in _check_ledger(server.dsn("shared", "worker")) if item.is_warning
        ]

    install(dsn := server.create_database("shared"), workers=["worker"])
    with psycopg.connect(dsn, autocommit=True) as admin:
        admin.execute("select rescind.grant_role_access('rescind_worker', 'worker')")
        assert await list_warnings() == ["shared roles"]
        admin.execute("select rescind.leave_shared_roles()")
    assert await list_warnings() == []
