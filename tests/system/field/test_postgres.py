"""Database steps are right under every fault, with no operator and no unverified undo."""

from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from sqlalchemy import create_engine

from rescind.sql import marker_table_ddl, undoable_transaction
from tests.support.application import LEDGER_LOGIN
from tests.support.databases import create_database
from tests.support.django_databases import use_django_databases
from tests.system.field import django_steps, sql_steps
from tests.system.field.proxy import FaultyProxy
from tests.system.field.trial import (
    EXISTING,
    REFUSED,
    Case,
    Operation,
    Run,
    assert_faults_were_injected,
    assert_none,
    build_cases,
    run_trial,
)

pytestmark = [pytest.mark.trial, pytest.mark.timeout(3600)]

PREPARE = f"""
with account as (insert into accounts values (%(user)s, 'free', 100)),
    voucher as (insert into vouchers values (%(user)s, 5)),
    hold as (insert into holds select %(user)s where right(%(user)s, 1) = '{REFUSED}')
insert into quotas select %(user)s, 3 where right(%(user)s, 1) = '{EXISTING}'
"""

OPERATIONS = {
    "create_user": ((), "count(*) from users", 1),
    "set_plan": (("pro",), "plan from accounts", "pro"),
    "debit": ((30,), "balance from accounts", 70),
    "redeem_voucher": ((5,), "count(*) from vouchers", 0),
    "set_quota": ((10,), "max(seats) from quotas", 10),
    "withdraw": ((30,), "balance from accounts", 70),
}
"""Each step's further arguments, what to select, and the value after the step."""


async def withdraw(db: psycopg.AsyncConnection, user: str, cents: int) -> None:
    """The same as `debit`, with psycopg alone and async."""
    await db.execute("update accounts set balance = balance - %s where id = %s", [cents, user])


async def deposit(db: psycopg.AsyncConnection, user: str, cents: int) -> None:
    await withdraw(db, user, -cents)


@pytest.fixture(scope="module", params=["sqlalchemy", "django"])
def orm(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(scope="module")
def database(orm: str, stack_environment: dict[str, str]) -> Iterator[tuple[psycopg.Connection, str]]:
    """An administrator's connection to the application's tables, and the application's DSN."""
    admin_dsn, dsn = create_database(stack_environment)
    engine = create_engine("postgresql+psycopg://", connect_args=conninfo_to_dict(admin_dsn))
    sql_steps.Base.metadata.create_all(engine)
    engine.dispose()
    with psycopg.connect(admin_dsn, autocommit=True) as admin:
        admin.execute(marker_table_ddl())
        admin.execute(
            f"grant select, insert, update, delete on all tables in schema public to {LEDGER_LOGIN}"
        )
        yield admin, dsn


@pytest.fixture(scope="module")
async def runs(
    orm: str, database: tuple[psycopg.Connection, str], stack_environment: dict[str, str]
) -> list[Run]:
    admin, dsn = database
    prefix = django_steps.PREFIX if orm == "django" else ""

    def prepare(user: str) -> None:
        admin.execute(PREPARE, {"user": user})

    def read(selection: str, user: str) -> object:
        return admin.execute(f"select {selection} where id = %s", [user]).fetchone()[0]

    async with FaultyProxy("postgres", int(conninfo_to_dict(dsn)["port"])) as proxy:
        operations = {
            name: Operation(prefix + name, arguments, proxy, prepare, partial(read, selection), applied)
            for name, (arguments, selection, applied) in OPERATIONS.items()
            if (orm, name) != ("django", "withdraw")
        }
        cases = build_cases(operations.values(), earlier=(operations["debit"],))
        cases += build_cases([operations["set_quota"]], user=EXISTING, endings=["later failure", "no retry"])
        cases += build_cases([operations.pop("redeem_voucher")], user=REFUSED, endings=["commit"])
        cases += [Case(operation, "no fault", "commit", REFUSED) for operation in operations.values()]

        dsn = make_conninfo(dsn, port=proxy.port)
        with ExitStack() as stack:
            if orm == "django":
                stack.enter_context(use_django_databases(default=conninfo_to_dict(dsn)))
                steps = django_steps.STEPS
            else:
                # The proxy holds connections for 20 seconds, so a call could time out while it waits for the pool.
                engine = create_engine(
                    "postgresql+psycopg://", connect_args=conninfo_to_dict(dsn), max_overflow=-1
                )
                stack.callback(engine.dispose)
                sql_steps.sessions.configure(bind=engine)
                connect = partial(psycopg.AsyncConnection.connect, dsn)
                steps = [
                    *sql_steps.STEPS,
                    undoable_transaction(connect, withdraw, undo=deposit, detect_conflicts=False),
                ]
            return await run_trial(
                cases, [each for step in steps for each in step.activities], stack_environment
            )


def test_every_run_is_right_and_verified_without_an_operator(runs: list[Run]) -> None:
    assert_none(run for run in runs if run.verdict != "right")


def test_saga_commits_unless_a_constraint_refuses_it(runs: list[Run]) -> None:
    commits = [run for run in runs if run.case.ending == "commit"]
    assert_none(run for run in commits if run.has_committed == (run.case.user == REFUSED))


def test_every_fault_was_injected(runs: list[Run]) -> None:
    assert_faults_were_injected(runs)
