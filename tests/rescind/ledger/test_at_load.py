"""What the questions of people read where there are many sagas: those that are shown, and not all of them."""

import psycopg
import pytest

from benchmarks.ledger_at_load import populate_ledger
from rescind.ledger import install
from tests.rescind.ledger.postgres import Server

SAGAS = 2_000


@pytest.fixture(scope="module")
def many(server: Server) -> str:
    """A ledger with so many sagas of five effects."""
    dsn = server.create_database("many")
    install(dsn)
    populate_ledger(dsn, SAGAS, running=10)
    return dsn


@pytest.mark.parametrize(
    "question", ["list_sagas('', 20)", "list_sagas('ns/', 20)", "sagas_of('order-1000', 20)"]
)
def test_effects_that_a_list_reads(many: str, question: str) -> None:
    """It counts the effects of twenty sagas at most, however many there are."""
    with psycopg.connect(many) as connection:  # a new one, since it counts what it has read so far
        (found,) = connection.execute(
            f"select jsonb_array_length(rescind.{question} -> 'sagas')".encode()
        ).fetchone() or (0,)
        (read,) = connection.execute(
            "select seq_tup_read + idx_tup_fetch from pg_stat_xact_user_tables where relname = 'effect'"
        ).fetchone() or (0,)
    assert found > 0
    assert 0 < read <= 20 * 5


def test_failover_poll_reads_no_effects(many: str) -> None:
    """Every worker polls all the time, so the poll must not depend on the size of the ledger."""
    with psycopg.connect(many) as connection:
        connection.execute("truncate rescind.incomplete_effect")  # autovacuum never analyzes an empty table
        connection.execute("select rescind.watch_timeline('ns', 'worker')")
        scans = "select seq_scan, idx_tup_fetch from pg_stat_xact_user_tables where relname = 'effect'"
        assert connection.execute(scans).fetchone() == (0, 0)
