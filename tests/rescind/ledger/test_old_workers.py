"""The installer refuses to upgrade under workers that are older than the previous release, and only then."""

import re

import psycopg
import pytest

from rescind._core.ledger._connection import VERSION
from rescind._core.ledger._install import build_install_sql
from rescind._core.ledger._old_workers import OLDEST_SERVED_VERSION, PREVIOUS_RELEASE
from rescind.cli import ExitCode
from rescind.cli._app import app
from rescind.ledger import Ledger, LedgerNotInstalled, install
from tests.compat.released.workers import LEDGER_VERSIONS
from tests.rescind.ledger.schema import describe_schema
from tests.rescind.ledger.test_migrations import DATABASE, dsn, owner_dsn, restore_release, run_sql
from tests.support.commands import invoke

__all__ = ["dsn", "owner_dsn"]

LEDGER_CALL = "select rescind.show('none')"
RENEW_ROUTE = """select rescind.exchange_routes('ns', '[{"task_queue": "q", "polled_queue": "q"}]')"""


@pytest.fixture
def session(server, dsn):
    """A connection of the workers' role."""
    with psycopg.connect(server.dsn(DATABASE, "worker"), autocommit=True) as connection:
        yield connection


def assert_refused(installer_dsn, session):
    with pytest.raises(LedgerNotInstalled, match=rf"\b{session.info.backend_pid} of worker\b"):
        install(installer_dsn)


def test_refusal_changes_nothing_and_ends_when_the_worker_stops(dsn, session):
    restore_release(dsn, "0.11.0")
    before = describe_schema(dsn)
    session.execute(LEDGER_CALL)

    refused = invoke(app, "ledger", "install", "--dsn", dsn, "--worker", "never_created")

    assert refused.code == ExitCode.UNREACHABLE
    assert re.search(rf"stop them .* to {PREVIOUS_RELEASE}", " ".join(refused.err.split()))
    assert describe_schema(dsn) == before
    assert not session.execute("select from pg_roles where rolname = 'never_created'").rowcount
    session.close()
    assert install(dsn) == VERSION


@pytest.mark.ci
def test_printed_script_refuses_too(dsn, session):
    restore_release(dsn, "0.11.0")
    session.execute(LEDGER_CALL)
    with pytest.raises(psycopg.Error, match=f"{session.info.backend_pid} of worker"):
        run_sql(dsn, build_install_sql())


@pytest.mark.ci
def test_refusal_builds_no_index_on_a_large_ledger(dsn, session):
    restore_release(dsn, "0.4.0")
    run_sql(
        dsn,
        "set session_replication_role = replica; insert into effect (key, saga, seq, state, error)"
        " select n, n, '{1}', 'applied', repeat('x', 700) from generate_series(1, 1500) as n",
    )
    before = describe_schema(dsn)
    session.execute(LEDGER_CALL)
    assert_refused(dsn, session)
    assert describe_schema(dsn) == before


@pytest.mark.ci
def test_worker_whose_calls_end_in_a_commit_is_noticed_by_its_route(dsn, session):
    restore_release(dsn, "0.11.0")
    with session.transaction():
        session.execute(RENEW_ROUTE)
    assert_refused(dsn, session)


@pytest.mark.ci
@pytest.mark.parametrize(("release", "statement"), [("0.2.0", LEDGER_CALL), ("0.11.0", RENEW_ROUTE)])
def test_installer_that_cannot_see_statements_notices_a_worker(dsn, owner_dsn, session, release, statement):
    restore_release(dsn, release)
    session.execute(statement)
    assert_refused(owner_dsn, session)


@pytest.mark.ci
@pytest.mark.parametrize("installer", ["dsn", "owner_dsn"])
@pytest.mark.parametrize("statement", ["select 'an order'", "COMMIT"])
def test_application_that_shares_the_workers_role_does_not_count(dsn, session, request, installer, statement):
    restore_release(dsn, "0.11.0")
    session.execute(statement)
    assert install(request.getfixturevalue(installer)) == VERSION


@pytest.mark.ci
@pytest.mark.parametrize("installer", ["dsn", "owner_dsn"])
def test_worker_of_the_previous_release_does_not_count(dsn, session, request, installer):
    restore_release(dsn, PREVIOUS_RELEASE)
    session.execute(RENEW_ROUTE)
    assert install(request.getfixturevalue(installer)) == VERSION


@pytest.mark.ci
def test_worker_that_outlasted_the_previous_releases_installer_counts(dsn, session):
    restore_release(dsn, PREVIOUS_RELEASE)
    session.execute(LEDGER_CALL)
    run_sql(dsn, "update installed set at = now()")
    assert_refused(dsn, session)


@pytest.mark.ci
def test_current_ledger_is_installed_again_under_any_session(dsn, session):
    install(dsn, workers=["worker"])
    session.execute(LEDGER_CALL)
    assert install(dsn) == VERSION


@pytest.mark.ci
@pytest.mark.parametrize(("release", "advice"), [("0.11.0", "stop the"), (PREVIOUS_RELEASE, "can continue")])
async def test_new_worker_says_whether_the_running_ones_can_continue(dsn, release, advice):
    restore_release(dsn, release)
    with pytest.raises(LedgerNotInstalled, match=advice):
        await Ledger(dsn).__aenter__()


@pytest.mark.parametrize("is_upgraded", [True, False])
def test_only_an_upgraded_ledger_serves_the_previous_release(dsn, is_upgraded):
    if is_upgraded:
        restore_release(dsn, PREVIOUS_RELEASE)
    install(dsn)
    with psycopg.connect(dsn) as connection:
        [(served,)] = connection.execute("select rescind.serves()")
    assert served == {"first": OLDEST_SERVED_VERSION if is_upgraded else VERSION, "last": VERSION}
    assert [*LEDGER_VERSIONS.items()][-1] == (PREVIOUS_RELEASE, OLDEST_SERVED_VERSION)
