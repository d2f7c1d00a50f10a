"""What is special about Django. The tests of `every_client` run with it too."""

import dataclasses
from contextlib import suppress
from functools import partial
from uuid import uuid4

import pytest
from django.db import (
    IntegrityError,
    OperationalError,
    close_old_connections,
    connection,
    connections,
    models,
    router,
    transaction,
)
from psycopg.conninfo import conninfo_to_dict
from temporalio.testing import ActivityEnvironment

from rescind import ToolRefused
from rescind.evidence import Refused
from rescind.sql import undoable_transaction
from tests.rescind.sql.bank import credit_async, debit_async
from tests.rescind.sql.conftest import Site
from tests.support.django_databases import use_django_databases

CONNECTIONS = "from pg_stat_activity where datname = current_database() and application_name = 'django'"


class Ticket(models.Model):
    """A row of the bank's table."""

    id = models.IntegerField(primary_key=True)

    class Meta:
        """The model belongs to no installed application."""

        app_label, db_table = "bank", "tickets"


def use(site: Site, **settings) -> None:
    """Give Django two aliases. They lead to one database, but have separate transactions."""
    options = conninfo_to_dict(site.dsn) | {"application_name": "django"}
    site.stack.enter_context(use_django_databases(default=options | settings, other=options))


def run_step(function, database=connection) -> None:
    """Run a function as a step in this thread, with one attempt."""

    def change(db) -> None:
        function()

    environment = ActivityEnvironment()
    environment.info = dataclasses.replace(environment.info, activity_id=uuid4().hex)
    environment.run(
        undoable_transaction(
            database, change, undo=change, activity_name=f"step_{uuid4().hex}", detect_conflicts=False
        ).do
    )


def add(number: int, alias: str | None = None) -> None:
    Ticket.objects.db_manager(alias).create(id=number)


def list_tickets(site: Site) -> list[int]:
    return [number for (number,) in site.sql("select id from tickets order by 1")]


@pytest.mark.parametrize(
    "settings", [{"CONN_MAX_AGE": None}, {"pool": {"min_size": 3}}], ids=["kept", "pool"]
)
def test_first_step_after_a_restart_succeeds_and_keeps_no_connection(site: Site, settings) -> None:
    use(site, **settings)
    if connection.pool:
        connection.pool.open(wait=True)
    for alias in connections:  # as an ordinary activity would
        Ticket.objects.using(alias).count()
    assert len(site.sql(f"select pg_terminate_backend(pid, 60000) {CONNECTIONS}")) >= 2
    run_step(lambda: add(Ticket.objects.using("other").count()))
    assert (list_tickets(site), [each.connection for each in connections.all()]) == ([0], [None, None])


def test_write_to_another_alias_is_refused_unless_the_step_is_on_it(site: Site, monkeypatch) -> None:
    class Router:
        def db_for_write(self, *_, **__) -> str:
            return "other"

    use(site)
    with pytest.raises(Refused, match="'other'"):
        run_step(lambda: (add(1), add(2, "other")))
    monkeypatch.setattr(router, "routers", [Router()])
    with pytest.raises(Refused, match="'other'"):
        run_step(lambda: Ticket.objects.get_or_create(id=3))
    run_step(lambda: add(4), connections["other"])
    assert list_tickets(site) == [4]


def run_on_other(*statements: str) -> list[tuple]:
    with connections["other"].cursor() as cursor:
        for statement in statements:
            cursor.execute(statement)
        return cursor.fetchall() if cursor.description else []


def test_write_to_another_alias_is_refused_however_it_is_spelled(site: Site) -> None:
    insert = "insert into tickets (id) values (1)"
    site.sql(
        f"create function sell() returns void language sql as 'select from tickets for update; {insert}'"
    )
    site.sql("create sequence numbers; grant all on numbers to public; grant all on schema public to public")
    use(site)
    run_on_other("create table kept ()")
    for statement in (
        f"-- a comment\n{insert}",
        f"with sold as ({insert}) select 1",
        f"set lock_timeout = 100; {insert}",
        f"do $$ begin {insert}; end $$",
        "select sell()",
        "select nextval('numbers'), sell()",
        f"create temp table copied as with sold as ({insert} returning id) table sold",
        "create table added ()",
        "drop table kept",
    ):
        write = partial(run_on_other, statement)
        for function in (write, transaction.atomic("other")(write)):
            with pytest.raises(Refused, match="'other'"):
                run_step(function)
    assert list_tickets(site) == []
    assert site.sql("select to_regclass('added'), to_regclass('kept')") == [(None, "kept")]


@pytest.mark.parametrize("is_atomic", [False, True])
def test_temporary_tables_of_another_alias_are_not_writes(site: Site, is_atomic: bool) -> None:
    def report() -> None:
        [(total,)] = run_on_other(
            "drop table if exists picked",
            "create temp table picked as select id, ';' as note from tickets",
            "-- a comment\ninsert into picked values (2)",
            "insert into picked values (4)",
            "create index on picked (id); alter table picked add place serial; analyze picked",
            "select id into temp copied from picked",
            "do $$ begin create temp table scratch (like tickets); drop table scratch; end $$",
            "select sum(id) from copied",
        )
        run_on_other("truncate picked", "drop table picked, copied", "discard temp")
        add(total)

    site.sql("insert into tickets (id) values (1)")
    use(site)
    run_step(transaction.atomic("other")(report) if is_atomic else report)
    assert list_tickets(site) == [1, 7]


def test_reads_of_another_alias_work_as_usual(site: Site) -> None:
    def read() -> None:
        tickets = Ticket.objects.using("other")
        assert run_on_other("with update as (select 1) select * from update") == [(1,)]
        assert run_on_other("select nextval('numbers')") == [(1,)]
        assert run_on_other("create temp table one as select 1", "begin", "table one", "commit") == []
        assert len(list(tickets.iterator())) == 1
        with transaction.atomic("other"):
            began = run_on_other("select now()")
            with transaction.atomic("other"):
                assert tickets.count() == len(list(tickets.select_for_update().iterator())) == 1
            assert run_on_other("select now()") == began
            add(tickets.select_for_update().get().id + 1)

    site.sql("create sequence numbers; grant all on numbers to public; insert into tickets (id) values (1)")
    use(site)
    run_step(read)
    assert list_tickets(site) == [1, 2]


def test_callback_of_another_alias_waits_for_the_steps_commit(site: Site) -> None:
    def change(number: int) -> None:
        transaction.on_commit(lambda: add(number))
        with transaction.atomic():
            transaction.on_commit(lambda: add(9))
            transaction.set_rollback(True)
        add(1, "other")

    use(site)
    run_step(lambda: change(2), connections["other"])
    with pytest.raises(IntegrityError):
        run_step(lambda: change(3), connections["other"])
    assert list_tickets(site) == [1, 2]


def test_unused_alias_needs_no_driver(site: Site, monkeypatch) -> None:
    use(site)
    with monkeypatch.context() as patch:
        patch.setitem(connections.settings, "reports", {"ENGINE": "django.db.backends.oracle"})
        run_step(lambda: add(1))
    assert list_tickets(site) == [1]


@pytest.mark.parametrize("settings", [{}, {"pool": True}], ids=["plain", "pool"])
def test_closing_the_connection_is_refused_unless_it_was_lost(site: Site, settings) -> None:
    def close_after_loss() -> None:
        site.sql(f"select pg_terminate_backend({connection.connection.info.backend_pid}, 60000)")
        try:
            add(1)
        finally:
            close_old_connections()

    use(site, **settings)
    with pytest.raises(Refused):
        run_step(lambda: (add(1), close_old_connections(), add(2)))
    with pytest.raises(OperationalError):
        run_step(close_after_loss)
    run_step(lambda: add(3))
    assert list_tickets(site) == [3]


def test_inner_block_is_a_savepoint(site: Site) -> None:
    def change() -> None:
        add(1)
        with suppress(IntegrityError), transaction.atomic():
            add(2)
            add(1)
        add(3)

    use(site)
    run_step(change)
    assert list_tickets(site) == [1, 3]


def swallow_violation() -> None:
    with suppress(IntegrityError):
        add(1)


@pytest.mark.parametrize(
    "misuse",
    [
        swallow_violation,
        lambda: (swallow_violation(), add(2)),
        lambda: transaction.set_rollback(True),
        lambda: transaction.atomic(durable=True).__enter__(),
        lambda: transaction.atomic().__enter__(),
    ],
    ids=["swallowed", "swallowed and continued", "set_rollback", "durable", "left open"],
)
def test_function_that_prevents_the_commit_fails_and_the_next_step_works(site: Site, misuse) -> None:
    use(site)
    with pytest.raises(Refused):
        run_step(lambda: (add(1), misuse()))
    run_step(lambda: add(5))
    assert (list_tickets(site), site.sql("select state from rescind_steps")) == ([5], [("applied",)])


def test_on_commit_runs_only_after_a_commit_and_cannot_fail_the_step(site: Site, caplog) -> None:
    def change(number: int) -> None:
        transaction.on_commit(lambda: add(number, "other"))
        transaction.on_commit(lambda: 1 / 0)
        add(1)

    use(site)
    run_step(lambda: change(2))
    with pytest.raises(IntegrityError):
        run_step(lambda: change(3))
    logged = [record.exc_info[0] for record in caplog.records if record.name == "rescind.sql._django"]
    assert (list_tickets(site), logged) == ([1, 2], [ZeroDivisionError])


def test_step_that_could_not_commit_by_itself_does_not_run(site: Site) -> None:
    use(site)
    with transaction.atomic(), pytest.raises(Refused):
        run_step(lambda: add(1))
    connection.close()
    use(site, AUTOCOMMIT=False)
    with pytest.raises(Refused):
        run_step(lambda: add(1))
    assert list_tickets(site) == []


async def test_async_functions_are_refused(site: Site) -> None:
    with pytest.raises(ToolRefused):
        undoable_transaction(connection, debit_async, undo=credit_async, detect_conflicts=False)
    await site.use("django")  # behind a function, so that only the call can tell
    assert ((await site.run(step="async")).error, site.balance) == ("Refused", 100)
