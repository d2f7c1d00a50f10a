"""An upgrade of a large ledger gets past autovacuum, and reads no whole table while steps wait for it."""

import asyncio
import logging
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from rescind._core.ledger import _install as installer
from rescind._core.ledger._results import EffectAddress
from rescind._core.ledger._search import SagaSearch
from rescind.ledger import Ledger, install
from tests.compat.released.compare import list_releases, parse_version
from tests.rescind.ledger.postgres import Server
from tests.rescind.ledger.schema import describe_schema, list_differences
from tests.rescind.ledger.steps import undone
from tests.rescind.ledger.test_migrations import (
    count_backends,
    install_with_shared_roles,
    restore_release,
    run_sql,
)
from tests.rescind.sagas import eventually

pytestmark = pytest.mark.release

ROWS = 1_500

FILL = f"""
set session_replication_role = replica;
insert into saga (id, state, owner)
select 'ns/' || n || '/run', 'committed', repeat('x', 700) from generate_series(1, {ROWS}) as n;
insert into effect (key, saga, seq, state, error)
select id, id, '{{1}}', 'applied', owner from saga where id like 'ns/%';
insert into gate (key, saga, digest, run, shown, people, lasts, asked, until, state)
select id, id, owner, '', '{{}}', 1, 1, now(), now(), 'used' from saga where id like 'ns/%'"""

ROWS_READ = "(select sum(seq_tup_read + coalesce(idx_tup_fetch, 0)) from pg_stat_xact_user_tables)"


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    """A server of its own, whose autovacuum starts within a second."""
    with Server() as started:
        started.create_shared_roles()
        for statement in (
            "create role migrator login noinherit in role rescind_owner",
            "alter system set autovacuum_naptime = 1",
            "select pg_reload_conf()",
        ):
            execute(started.dsn(), statement)
        yield started


@pytest.fixture(scope="module")
def fresh(server: Server) -> dict[str, str]:
    install_with_shared_roles(server.dsn())
    return describe_schema(server.dsn())


@pytest.fixture
def dsn(server: Server) -> Iterator[str]:
    yield server.create_database("large")
    server.drop_database("large")


def execute(dsn: str, statement: str) -> list[Any]:
    with psycopg.connect(dsn, autocommit=True) as connection:
        cursor = connection.execute(statement.encode())
        return [value for (value,) in cursor] if cursor.description else []


def restore_large(dsn: str, release: str = "0.6.0") -> None:
    restore_release(dsn, release)
    run_sql(dsn, FILL)


@pytest.mark.parametrize(
    "release",
    [
        pytest.param(release, marks=() if release == "0.4.0" else pytest.mark.release)
        for release in ("0.1.0", *list_releases("ledger.sql.gz"))
    ],
)
async def test_concurrent_upgrades_read_no_large_table_under_their_locks(
    server: Server,
    dsn: str,
    fresh: dict[str, str],
    release: str,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    restore_large(dsn, release)
    if parse_version(release) < (0, 5):
        run_sql(dsn, "update effect set changed = false where key = 'ns/1/run'")
    check = f"do $$ begin assert {ROWS_READ} < {ROWS}, {ROWS_READ}; end $$;"
    scripts = installer.load_sql_scripts() | {"check": check}
    monkeypatch.setattr(installer, "load_sql_scripts", lambda: scripts)
    await asyncio.gather(*(asyncio.to_thread(install, server.dsn("large", "migrator")) for _ in range(3)))
    assert [record for record in caplog.records if record.name == installer.__name__] == []
    assert list_differences(describe_schema(dsn), fresh) == []
    run_sql(
        dsn,
        "do $$ begin assert not exists (select from effect where stage_of(effect) not in (stage, 'cleared')); end $$",
    )


@pytest.mark.parametrize("release", ["0.6.0", pytest.param("0.5.0", marks=pytest.mark.release)])
async def test_steps_run_during_an_index_build_and_an_interrupted_one_is_repeated(
    server: Server, dsn: str, fresh: dict[str, str], release: str, caplog: pytest.LogCaptureFixture
) -> None:
    restore_large(dsn, release)
    is_building = "query like 'create index concurrently%' and wait_event = 'virtualxid'"
    with psycopg.connect(dsn) as report:  # a build waits for its snapshot
        report.execute("set transaction isolation level repeatable read; select")
        installing = asyncio.create_task(asyncio.to_thread(install, dsn))
        await eventually(lambda: count_backends(dsn, is_building))
        async with Ledger(server.dsn("large", "worker"), connections=1) as ledger:
            await undone(ledger, EffectAddress("ns/1/again", 0, "1/again/a", (1,)))
            assert [each.saga for each in await ledger.earlier_outcomes("ns/1/third")] == ["ns/1/run"]
            assert "saga_name" in await SagaSearch(ledger).list_missing_indexes()
        execute(dsn, f"select pg_terminate_backend(pid, 10000) from pg_stat_activity where {is_building}")
    await installing
    assert [record.levelno for record in caplog.records if record.name == installer.__name__] == [
        logging.WARNING
    ]
    assert execute(dsn, "select count(*) from pg_index where not indisvalid") == [1]
    await asyncio.to_thread(install, dsn)
    assert list_differences(describe_schema(dsn), fresh) == []


def test_printed_script_lists_the_statements_that_complete_it(dsn: str, fresh: dict[str, str]) -> None:
    restore_large(dsn)
    notices: list[str] = []
    with psycopg.connect(dsn) as connection:
        connection.add_notice_handler(lambda notice: notices.append(notice.message_primary or ""))
        connection.execute(installer.build_install_sql().encode())
    for statement in notices[-1].splitlines()[1:]:
        execute(dsn, statement)
    assert list_differences(describe_schema(dsn), fresh) == []


@pytest.mark.parametrize("owner", ["rescind_owner", pytest.param("postgres", marks=pytest.mark.release)])
async def test_upgrade_gets_past_autovacuum(dsn: str, owner: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A superuser owns a ledger that it has restored, and the installer first moves that to a new owner."""
    monkeypatch.setitem(installer._LOCK_RETRY_OPTIONS, "attempts", 1)
    restore_release(dsn, "0.6.0")
    run_sql(
        dsn,
        f"alter schema rescind owner to {owner};"
        "alter table journal set (autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1);"
        "insert into journal select '', n, now(), repeat('x', 1000), '{}', '' from generate_series(1, 10000) as n",
    )
    await eventually(lambda: count_backends(dsn, "query like 'autovacuum: % rescind.journal'"))
    assert await asyncio.to_thread(install, dsn) == installer.VERSION
