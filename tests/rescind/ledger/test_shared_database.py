"""The ledger is one schema in an application's existing database, and leaves the rest of it alone."""

import os
import re
import subprocess
import uuid
from collections.abc import Iterator

import psycopg
import pytest
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import Call, Receipt, Request, RescindPlugin, Restoration, Result, Saga, Tool
from rescind.ledger import Ledger
from rescind_dev.postgres import binaries
from tests.rescind.ledger.postgres import Server
from tests.support.forked import run

pytestmark = pytest.mark.release

# The names in `public` are also those of the ledger's tables, views, sequence and functions.
APPLICATION_SQL = """
create table saga (id text primary key, title text);
create table effect (key text primary key, item text not null);
create table installed (version int);
create table journal (n serial primary key, entry text);
create sequence turn;
create view history as select entry from journal;
create function version() returns text return 'shop 7';
create function in_seconds(seconds float8) returns timestamptz return 'epoch'::timestamptz;
create function refresh_grants() returns void language plpgsql as $$ begin raise 'not for the ledger'; end $$;
create function log_effect() returns trigger language plpgsql as $$
begin
    insert into journal (entry) values (tg_op || ' ' || coalesce(new.item, old.item));
    return null;
end $$;
create trigger log_effect after insert or delete on effect for each row execute function log_effect();
create schema billing;
create table billing.gate (id int);
insert into saga values ('njal', 'The story of burnt Njal');
insert into installed values (99);
revoke execute on function version from public;
grant select, insert, delete on effect, journal to shop_app;
grant usage on journal_n_seq to shop_app;
grant select on history to shop_analyst;
alter default privileges in schema public grant select on tables to shop_analyst;
alter database shop set timezone = 'Asia/Tokyo';
alter database shop set search_path = public, billing;
revoke all on database shop from public;
grant connect on database shop to shop_app, shop_analyst, shop_worker;
"""

_CLUSTER_QUERIES = (
    "select to_jsonb(r)::text from pg_roles r where rolname !~ '^rescind_'",
    "select row(datname, datdba, datacl)::text from pg_database",
    "select s::text from pg_db_role_setting s",
    "select m::text from pg_auth_members m where roleid::regrole::text !~ '^rescind_'",
)


class Reserve(Request):
    """Insert a row into the application's database."""

    dsn: str
    item: str


def execute(dsn: str, statement: str, *values: object) -> list[object]:
    with psycopg.connect(dsn) as connection:
        cursor = connection.execute(statement.encode(), values or None)
        return [row[0] for row in cursor] if cursor.description else []


@activity.defn(no_thread_cancel_exception=True)
def reserve_item(call: Call[Reserve]) -> Result:
    statement = "insert into effect values (%s, %s) on conflict do nothing"
    execute(call.request.dsn, statement, call.key, call.request.item)
    return Result()


@activity.defn(no_thread_cancel_exception=True)
def release_item(receipt: Receipt[Reserve, Result]) -> Restoration:
    execute(receipt.call.request.dsn, "delete from effect where key = %s", receipt.call.key)
    return Restoration.exact()


RESERVE = Tool(
    name="shop.reserve",
    description="Reserve an item; the undo releases it.",
    forward=reserve_item,
    compensate=release_item,
    is_reversible=True,
)


@workflow.defn(sandboxed=False)
class ReserveAndFail:
    """Reserves two items, then fails."""

    @workflow.run
    async def run(self, dsn: str) -> None:
        async with Saga(locks=["shop/stock"]) as saga:
            for item in ("chair", "table"):
                await saga.step(RESERVE, Reserve(dsn=dsn, item=item))
            raise ApplicationError("the payment was declined", non_retryable=True)


@pytest.fixture
def shop() -> Iterator[Server]:
    """A separate server, because roles belong to all its databases."""
    with Server() as server:
        with psycopg.connect(server.dsn(), autocommit=True) as connection:
            for role in ("owner", "app", "analyst", "worker"):
                connection.execute(f"create role shop_{role} login".encode())
            connection.execute("create database shop owner shop_owner")
        execute(server.dsn("shop", "shop_owner"), APPLICATION_SQL)
        yield server


def describe_application(server: Server, *options: str) -> list[object]:
    """Return the database's definitions, rows and privileges, and the server's roles and settings."""
    dump = subprocess.check_output([binaries() / "pg_dump", *options, server.dsn("shop")], text=True)
    lines = re.sub(r"(?m)^\\(un)?restrict.*", "", dump).splitlines()  # these have a random key
    return lines + [sorted(execute(server.dsn(), query)) for query in _CLUSTER_QUERIES]


@pytest.mark.parametrize("installer", ["postgres", "shop_owner"])
async def test_ledger_in_the_application_database_changes_nothing_outside_its_schema(
    installer: str, shop: Server, stack_environment: dict[str, str]
) -> None:
    """The superuser creates a role that owns the ledger; the database's owner owns it itself."""
    admin, app, worker = (shop.dsn("shop", role) for role in (installer, "shop_app", "shop_worker"))
    original, definitions = describe_application(shop), describe_application(shop, "--schema-only")

    command = ["-m", "rescind", "ledger", "install", "--dsn", admin, "--worker", "shop_worker"]
    installed = run(command, dict(os.environ))
    assert installed.code == 0, installed
    assert describe_application(shop, "--exclude-schema=rescind") == original

    plugin = RescindPlugin([RESERVE], ledger=worker, sweeping=None, operations=False)
    client = await Client.connect(stack_environment["TEMPORAL_ADDRESS"], plugins=[plugin])
    name = f"shop-{uuid.uuid4()}"
    async with Worker(client, task_queue=name, workflows=[ReserveAndFail]):
        with pytest.raises(WorkflowFailureError) as failure:
            await client.execute_workflow(ReserveAndFail.run, app, id=name, task_queue=name)
    assert failure.value.cause.type == "SagaUndone"
    assert execute(app, "select item from effect") == []
    writes = ["INSERT chair", "INSERT table", "DELETE table", "DELETE chair"]
    assert execute(app, "select entry from journal order by n") == writes
    async with Ledger(worker, connections=1) as ledger:
        verified = await ledger.verify()
    assert (verified.sagas, verified.effects, verified.differences) == (1, 2, [])
    for dsn, table in ((app, "rescind.effect"), (worker, "public.effect")):
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            execute(dsn, f"select from {table}")
    assert describe_application(shop, "--schema-only", "--exclude-schema=rescind") == definitions

    remaining = describe_application(shop, "--exclude-schema=rescind")
    execute(admin, "drop schema rescind cascade")
    assert describe_application(shop) == remaining
