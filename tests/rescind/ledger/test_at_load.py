"""The number of rows that ledger calls read in a large ledger or a long saga."""

import psycopg
import pytest
from psycopg.types.json import Jsonb

from benchmarks.ledger_at_load import populate_ledger
from rescind.ledger import install
from tests.rescind.ledger.postgres import Server

pytestmark = pytest.mark.release

SAGAS = 2_000

BEGIN_SQL = (
    "select rescind.begin_step(%s, 0, %s, %s::int[], 'tool', 1, 'never', 'digest', '{}', 10, 'run', null, %s)"
)
FINISH_SQL = "select finish(%s, %s, %s::int[], 1, 'applied', '{}', true, false, 0, null, %s)"
ROWS_READ_SQL = """
    select sum(pg_stat_get_xact_tuples_returned(oid)) from pg_class
    where relnamespace = 'rescind'::regnamespace and relname ~ '^(effect|resource)'"""


@pytest.fixture(scope="module")
def many(server: Server) -> str:
    """A ledger with so many sagas of five effects."""
    dsn = server.create_database("many")
    install(dsn)
    populate_ledger(dsn, SAGAS, running=10)
    return dsn


@pytest.mark.parametrize(
    "question", ["list_sagas('', 20, '{}')", "list_sagas('ns/', 20, '{}')", "sagas_of('order-1000', 20)"]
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
    assert 0 < read <= 20 * 5 * 3  # five effects, for the counts, the status and the grades


def test_failover_poll_reads_no_effects(many: str) -> None:
    """Every worker polls all the time, so the poll must not depend on the size of the ledger."""
    with psycopg.connect(many) as connection:
        connection.execute("truncate rescind.incomplete_effect")  # autovacuum never analyzes an empty table
        connection.execute("select rescind.watch_timeline('ns', 'worker', null, null)")
        scans = "select seq_scan, idx_tup_fetch from pg_stat_xact_user_tables where relname = 'effect'"
        assert connection.execute(scans).fetchone() == (0, 0)


@pytest.mark.parametrize(("kind", "earlier_steps"), [("tool", 200), ("undoable", 1), ("locked", 1)])
def test_rows_read_per_step_of_a_long_saga(server: Server, kind: str, earlier_steps: int) -> None:
    """Applying and undoing a step reads a constant number of rows, even if the planner's statistics are out of date."""
    install(dsn := server.create_database(f"long_{kind}"))
    steps = 200

    def apply_steps(saga: str, count: int, *, locks: dict[str, str]) -> None:
        isolation = {"resources": [*locks], "locks": locks} if locks else {}
        for step in range(count):
            address = (saga, key := f"{saga}/{step}", [step])
            connection.execute(BEGIN_SQL, [*address, Jsonb({"isolation": isolation if step == 0 else {}})])
            connection.execute(
                FINISH_SQL, [*address, Jsonb({"fingerprint": f"id:{key}"} if kind == "undoable" else {})]
            )

    def undo_steps(saga: str, count: int) -> None:
        for step in reversed(range(count)):
            key = f"{saga}/{step}"
            connection.execute("select undo_begin(%s, 0, %s, %s::int[], 10, true, '{}')", [saga, key, [step]])
            connection.execute("select undo_finish(%s, %s, 1, 'undone', '{}', null)", [saga, key])

    with psycopg.connect(dsn, options="-c search_path=rescind") as connection:
        earlier = [f"ns/earlier-{number}/run" for number in range(steps // earlier_steps)]
        for number, saga in enumerate(earlier):
            apply_steps(saga, earlier_steps, locks={f"{number:016}/": "name"})
        # The planner now expects a new saga to be short, and no lock to be released.
        connection.execute("analyze")
        for saga in earlier:
            undo_steps(saga, earlier_steps)
        [(before,)] = connection.execute(ROWS_READ_SQL)
        apply_steps(saga := "ns/long/run", steps, locks={f"{0:016}/": "name"} if kind == "locked" else {})
        undo_steps(saga, steps)
        [(after,)] = connection.execute(ROWS_READ_SQL)
        assert connection.execute("select state from saga where id = %s", [saga]).fetchone() == ("closed",)
    assert 0 < after - before < 100 * steps
