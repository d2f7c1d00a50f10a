"""The rows that a ledger call reads do not grow with the size of the ledger or the length of a saga."""

import psycopg
import pytest

from benchmarks.ledger_at_load import populate_ledger
from rescind.ledger import install
from tests.rescind.ledger.postgres import Server

SAGAS = 2_000

BEGIN_SQL = (
    "select rescind.begin(%s, 0, %s, %s::int[], 'tool', 1, 'never', 'digest', '{}', 10, 'run', null, '{}')"
)
FINISH_SQL = "select finish(%s, %s, %s::int[], 1, 'applied', '{}', true, false, 0, null, '{}')"
ROWS_READ_SQL = """
    select pg_stat_get_xact_tuples_returned(indrelid) + sum(pg_stat_get_xact_tuples_returned(indexrelid))
    from pg_index where indrelid = 'effect'::regclass group by indrelid"""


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


def test_rows_read_per_step_of_a_long_saga(server: Server) -> None:
    """Applying and undoing a step reads a constant number of rows."""
    install(dsn := server.create_database("long"))
    steps = 200

    def run_steps(saga: str) -> None:
        for step in range(steps):
            address = (saga, f"{saga}/{step}", [step])
            connection.execute(BEGIN_SQL, address)
            connection.execute(FINISH_SQL, address)

    with psycopg.connect(dsn, options="-c search_path=rescind") as connection:
        run_steps("ns/earlier/run")
        connection.execute("analyze effect")  # the planner now expects a new saga to have no rows
        [(before,)] = connection.execute(ROWS_READ_SQL)
        run_steps(saga := "ns/long/run")
        connection.execute("select unwind(%s, 0, 1)", [saga])
        for step in reversed(range(steps)):
            key = f"{saga}/{step}"
            connection.execute("select undo_begin(%s, 0, %s, %s::int[], 10, true, '{}')", [saga, key, [step]])
            connection.execute("select undo_finish(%s, %s, 1, 'undone', '{}', null)", [saga, key])
        [(after,)] = connection.execute(ROWS_READ_SQL)
        assert connection.execute("select state from saga where id = %s", [saga]).fetchone() == ("closed",)
    assert 0 < after - before < 60 * steps
