"""Sessions, logins and databases other than the usual ones."""

import sqlite3
from contextlib import closing
from functools import partial

import psycopg
import pymongo
import pymysql
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import sessionmaker
from temporalio.testing import ActivityEnvironment

from rescind import ToolRefused
from rescind.evidence import Refused
from rescind.sql import marker_table_ddl, undoable_transaction
from rescind.sql._table import NAME_SERVER, SERVER_START
from tests.rescind.sql.bank import BANK, SCHEMA, Debit, credit_sync, debit_sync
from tests.rescind.sql.conftest import GRANTS, Site
from tests.rescind.sql.test_faults import assert_undone
from tests.rescind.sql.test_functions import Base, Ticket, raise_sqlstate
from tests.support.django_databases import use_django_databases
from tests.support.postgres_cluster import DurablePostgres

REVOKE = "revoke execute on function pg_control_system from public"
GRANT = "grant execute on function pg_control_system to public"


def add_ticket(db, seat: int) -> None:
    db.add(Ticket(seat=seat))


def run_step(database, name: str, function=add_ticket) -> None:
    ActivityEnvironment().run(
        undoable_transaction(
            database, function, undo=function, activity_name=name, detect_conflicts=False
        ).do,
        1,
    )


async def test_sessions_without_autobegin_work(site: Site) -> None:
    await site.use("engine")
    BANK.client = sessionmaker(BANK.client, autobegin=False)
    await assert_undone(site, await site.start())
    await site.use("async sessions")
    BANK.client = async_sessionmaker(BANK.client.kw["bind"], autobegin=False)
    await assert_undone(site, await site.start())
    assert BANK.calls == ["do", "undo"] * 2


def test_session_with_binds_works_if_it_is_clear_which_engine_has_the_transaction(site: Site) -> None:
    first, second = (
        create_engine("postgresql+psycopg://", connect_args=conninfo_to_dict(site.dsn)) for _ in range(2)
    )
    site.stack.callback(first.dispose)
    site.stack.callback(second.dispose)
    with pytest.raises(Refused, match="no default"):
        run_step(sessionmaker(binds={Base: first, Ticket: second}), "two_binds")
    with pytest.raises(Refused, match="second engine"):
        run_step(sessionmaker(first, binds={Base: second}), "other_bind")
    assert site.sql("select seat from tickets") == []
    run_step(sessionmaker(binds={Base: first}), "one_bind")
    assert site.sql("select seat from tickets") == [(1,)]


def test_other_databases_are_refused_by_name_before_the_function_runs(tmp_path) -> None:
    def connect_nowhere():
        raise AssertionError("the dialect is known without a connection")

    path = str(tmp_path / "shop")
    with use_django_databases(default={"ENGINE": "django.db.backends.sqlite3", "NAME": path}) as django:
        for name, database in {
            "sqlite": create_engine(f"sqlite:///{path}"),
            "mysql": sessionmaker(create_engine("mysql+pymysql://", creator=connect_nowhere)),
            "SQLite": django,
            "sqlite3": lambda: closing(sqlite3.connect(path)),
            "pymysql": partial(pymysql.Connection, defer_connect=True),
        }.items():
            with pytest.raises(Refused, match=f"{name}.*only PostgreSQL.*unique column"):
                run_step(database, f"on_{name}", lambda db, seat: pytest.fail("the function ran"))
    with pymongo.MongoClient(connect=False) as mongo, pytest.raises(ToolRefused, match="pymongo"):
        undoable_transaction(mongo, debit_sync, undo=credit_sync, detect_conflicts=False)


@pytest.mark.parametrize(("before", "after"), [(REVOKE, REVOKE), (GRANT, REVOKE), (REVOKE, GRANT)])
async def test_undo_does_not_depend_on_the_privilege_to_name_the_cluster(site: Site, before, after) -> None:
    site.sql(before)
    BANK.hooks["do"] = [raise_sqlstate("55P03")]  # so that a second attempt finds no marker
    handle = await site.start_applied()
    site.sql(after)
    await handle.signal(Debit.release)
    await assert_undone(site, handle)
    assert BANK.calls == ["do", "do", "undo"]


async def test_login_without_the_privilege_survives_a_restart_and_trusts_no_twin(site: Site) -> None:
    """Two clusters that one script has set up have the same OIDs."""

    def connect(server: DurablePostgres):
        return partial(psycopg.AsyncConnection.connect, make_conninfo(server.dsn(), user="worker"))

    async def switch_after_commit(db) -> None:
        async def lose_response() -> None:
            BANK.client = connect(twin)
            raise ConnectionResetError

        db.commit = lose_response  # called once the transaction block has committed

    with DurablePostgres() as server, DurablePostgres() as twin:
        names = set()
        for each in (twin, server):
            each.sql("create role worker login", SCHEMA + marker_table_ddl() + GRANTS, REVOKE)
            site.admin = each.dsn()
            names.add(site.sql(NAME_SERVER.format(table="rescind_steps"))[0][0].partition(SERVER_START)[0])
        assert len(names) == 1

        BANK.client = connect(server)
        handle = await site.start_applied()
        server.kill()
        server.start()
        await handle.signal(Debit.release)
        await assert_undone(site, handle)

        BANK.hooks["do"], BANK.calls[:] = [switch_after_commit], []
        await site.until_state(await site.start(), "in_doubt")
        assert (BANK.calls, site.balance) == (["do"], 70)
