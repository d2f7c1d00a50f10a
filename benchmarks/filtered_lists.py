"""Compares filtered lists with 1,000 and with 100,000 sagas: `python -m benchmarks.filtered_lists`."""

import statistics
import time
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any

import psycopg
import typer
from psycopg.conninfo import make_conninfo

from rescind._core.encryption._config import EncryptionConfig
from rescind._core.ledger._search import SagaFilter
from rescind._core.ledger._values import encode_parameter
from rescind._core.protocol._status import SagaStatus
from rescind.ledger import install
from rescind_dev._temporary import TemporaryPostgres

BASELINE = 1_000
MAX_RATIO = 2.0
PAGE_SIZE = 20
ROUNDS = 31
START = datetime(2026, 1, 1, tzinfo=UTC)

# Saga n starts n seconds after START. The oldest sagas have the rare values and the open cases, so that a scan from the
# newest would pass all the others. No list reads the journal of such sagas.
FILL_SQL = """
set search_path = rescind;
set session_replication_role = replica;
create function pg_temp.digest(reference text) returns text language sql
return left(encode(sha256(convert_to('reference/' || reference, 'utf8')), 'hex'), 16);
insert into saga (id, state, started, labels)
select 'ns/order-' || n || '/run',
    case when n between 11 and 30 then 'unwinding' when n between 31 and 50 then 'open'
         when n <= 5 or n % 5 = 0 then 'closed' else 'committed' end,
    '2026-01-01 00:00+00'::timestamptz + n * interval '1 s',
    jsonb_build_object(
        'workflow_type', case when n between 6 and 10 then 'Migration' when n % 2 = 0 then 'Checkout' else 'Trip' end,
        'reference', 'Order ' || n || ' 2026',
        'reference_keys',
        array[pg_temp.digest('order ' || n || ' 2026'), pg_temp.digest(n::text), pg_temp.digest('2026')])
from generate_series(1, {count}) as n;
insert into effect (key, saga, seq, tool, state, restoration)
select id || '/' || step, id, array[step],
    case step when 1 then 'pay' when 2 then 'mail' else lower(labels ->> 'workflow_type') end,
    case when is_waived then 'resolved' when state = 'closed' then 'undone'
         when state = 'unwinding' then case step when 1 then 'stuck' else 'undone' end else 'applied' end,
    case when is_waived then jsonb_build_object('grade', 'residue') end
from saga, generate_series(1, 3) as step, lateral (select started <= '2026-01-01 00:00:05+00') as old (is_waived);
update effect set stage = stage_of(effect) where stage <> stage_of(effect);
"""


def list_filters(count: int) -> dict[str, tuple[SagaFilter, int]]:
    """Return each filter with the number of sagas on its first page."""
    middle, undone, page = START + timedelta(seconds=count // 2), (SagaStatus.UNDONE,), PAGE_SIZE
    stuck = (SagaStatus.NEEDS_A_PERSON,)
    return {
        "No filter": (SagaFilter(), page),
        "Common status": (SagaFilter((SagaStatus.DONE,)), page),
        "Rare status": (SagaFilter((SagaStatus.NOT_CLEAN,)), 5),
        "Status of open cases": (SagaFilter(stuck), page),
        "Status that no saga has": (SagaFilter((SagaStatus.PARTLY_UNDONE,)), 0),
        "Common type": (SagaFilter(workflow_type="Checkout"), page),
        "Rare type": (SagaFilter(workflow_type="Migration"), 5),
        "Common tool": (SagaFilter(tool="pay"), page),
        "Rare tool": (SagaFilter(tool="migration"), 5),
        "Common reference": (SagaFilter(reference="2026"), page),
        "Unique reference": (SagaFilter(reference="Order 77 2026"), 1),
        "Unknown reference": (SagaFilter(reference="Order 0"), 0),
        "Time, wide": (SagaFilter(until=middle), page),
        "Time, narrow": (SagaFilter(since=middle, until=middle + timedelta(seconds=3)), 3),
        "Status and tool": (SagaFilter(stuck, tool="pay"), page),
        "Common type, rare status": (SagaFilter((SagaStatus.NOT_CLEAN,), "Trip"), 3),
        "Common type and tool, never together": (SagaFilter(workflow_type="Trip", tool="checkout"), 0),
        "Status, type, tool and time": (SagaFilter(undone, "Trip", "pay", until=middle), page),
        "All five": (SagaFilter(undone, "Trip", "pay", "Order 75 2026", START, middle), 1),
    }


@dataclass(frozen=True)
class Reading:
    """The cost of one list in the database."""

    milliseconds: float
    buffers: int


def fill_ledger(dsn: str, count: int) -> float:
    """Create sagas of three steps, and return the seconds that indexing them takes, as after an upgrade."""
    install(dsn)
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute(FILL_SQL.format(count=count).encode())
        connection.execute(
            "select set_config('role', pg_get_userbyid(nspowner), false) from pg_namespace where nspname = 'rescind';"
            "create table unindexed_sagas ()"
        )
        started = time.monotonic()
        install(dsn)
        seconds = time.monotonic() - started
        connection.execute("vacuum analyze")
    return seconds


def read_list(connection: psycopg.Connection[Any], wanted: SagaFilter, expected: int) -> Reading:
    """Check the length of the first page, which also warms the caches, and measure it."""
    arguments = [encode_parameter(value) for value in wanted.build_arguments(EncryptionConfig(), None)]
    query = "select rescind.find_sagas(%s, %s, %s, %s, %s, %s, %s, %s)"
    [(page,)] = connection.execute(query, [*arguments, PAGE_SIZE])
    if len(page["sagas"]) != expected:
        raise SystemExit(f"{wanted} lists {len(page['sagas'])} sagas instead of {expected}.")
    [([plan],)] = connection.execute(
        f"explain (analyze, buffers, format json) {query}", [*arguments, PAGE_SIZE]
    )
    return Reading(
        plan["Execution Time"], plan["Plan"]["Shared Hit Blocks"] + plan["Plan"]["Shared Read Blocks"]
    )


def compare(ledgers: dict[int, str], rounds: int) -> dict[str, tuple[Reading, Reading]]:
    """Return the median cost of each filter in two ledgers, given by their size. The rounds alternate between them."""
    (small, small_dsn), (large, large_dsn) = ledgers.items()
    results: dict[str, tuple[Reading, Reading]] = {}
    with (
        psycopg.connect(small_dsn, autocommit=True) as first,
        psycopg.connect(large_dsn, autocommit=True) as second,
    ):
        for name, case in list_filters(small).items():
            pairs = [
                (read_list(first, *case), read_list(second, *list_filters(large)[name]))
                for _ in range(rounds)
            ]
            results[name] = (
                _take_median([pair[0] for pair in pairs]),
                _take_median([pair[1] for pair in pairs]),
            )
    return results


def _take_median(readings: Sequence[Reading]) -> Reading:
    return Reading(
        statistics.median(reading.milliseconds for reading in readings),
        statistics.median_low(reading.buffers for reading in readings),
    )


def main(count: Annotated[int, typer.Argument(ge=BASELINE + 1)] = 100_000) -> None:
    """Print a table, using a temporary PostgreSQL server. Exits with 1 if a list takes more than twice as long."""
    with TemporaryPostgres(tcp=True) as server:
        dsn = f"postgresql://postgres@127.0.0.1:{server.port}/postgres"
        with psycopg.connect(dsn, autocommit=True) as connection:
            connection.execute("create database baseline")
        ledgers = {BASELINE: make_conninfo(dsn, dbname="baseline"), count: dsn}
        for size, ledger in ledgers.items():
            typer.echo(f"Indexing {size:,} sagas took {fill_ledger(ledger, size):.1f} s.")
        results = compare(ledgers, ROUNDS)
    typer.echo(f"| Filter | {BASELINE:,} sagas | {count:,} sagas | Ratio | Buffers |\n|---|---|---|---|---|")
    for name, (small, large) in results.items():
        times = f"{small.milliseconds:.1f} ms | {large.milliseconds:.1f} ms"
        ratio = large.milliseconds / small.milliseconds
        typer.echo(f"| {name} | {times} | {ratio:.2f} | {small.buffers}, {large.buffers} |")
    raise typer.Exit(
        any(large.milliseconds > MAX_RATIO * small.milliseconds for small, large in results.values())
    )


if __name__ == "__main__":
    typer.run(main)
