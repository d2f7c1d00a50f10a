"""Measure query latency on a large ledger: `python -m benchmarks.ledger_at_load --sagas 1000000`.

Fills a temporary PostgreSQL with committed and running five-step sagas, then times the queries of workers, the
sweeper and operators.
"""

import argparse
import asyncio
import statistics
import time
from collections.abc import Awaitable, Callable
from datetime import timedelta

import psycopg

from rescind._core.contract._models import Repeat
from rescind._core.ledger._requests import BeginRequest, FinishRequest
from rescind._core.ledger._results import EffectAddress, Go
from rescind.evidence._classification import AttemptOutcome
from rescind.ledger import Ledger, install
from rescind.testing import own_database

_SAMPLES_PER_QUERY = 5

_TABLES = ("saga", "effect", "journal")

_INSERT_SAGAS_SQL = (
    """insert into rescind.saga (id, state, started, n)
       select 'ns/order-' || g || '/' || md5(g::text), 'committed', now() - make_interval(secs => g), 12
       from generate_series(1, %(sagas)s) as g""",
    """insert into rescind.effect (key, saga, seq, tool, version, digest, request, state, result)
       select 'order-' || g || '/' || md5(g::text) || '/step#' || s, 'ns/order-' || g || '/' || md5(g::text), array[s],
           'shop.tool' || s, 1, md5(g::text), jsonb_build_object('order', g, 'text', repeat('x', 100)), 'applied',
           '{"changed": true}'
       from generate_series(1, %(sagas)s) as g, generate_series(1, 5) as s""",
    """insert into rescind.journal
       select 'ns/order-' || g || '/' || md5(g::text), n, now(), 'begin',
           jsonb_build_object('key', 'k' || n, 'effect', jsonb_build_object('state', 'applied')), '\\x00'
       from generate_series(1, %(sagas)s / 5) as g, generate_series(1, 12) as n""",
)


_ADD_OPEN_AND_OLD_SAGAS_SQL = (
    "update rescind.saga set state = 'open', owner = 'run' where started > now() - make_interval(secs => %(running)s)",
    """insert into rescind.saga (id, state, started, n)
       values ('another/order-1/run', 'committed', now() - interval '10 years', 1)""",
)


def populate_ledger(dsn: str, sagas: int, running: int) -> None:
    """Insert committed and running sagas with the row triggers disabled."""
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute("set synchronous_commit = off")
        for table in _TABLES:
            connection.execute(f"alter table rescind.{table} disable trigger all".encode())
        for statement in (*_INSERT_SAGAS_SQL, *_ADD_OPEN_AND_OLD_SAGAS_SQL):
            connection.execute(statement.encode(), {"sagas": sagas + running, "running": running})
        for table in _TABLES:
            connection.execute(f"alter table rescind.{table} enable trigger all".encode())
        connection.execute("vacuum analyze")


async def record_step(ledger: Ledger, number: int) -> None:
    """Begin and finish one step of a new saga."""
    saga = f"ns/new-{number}-{time.monotonic_ns()}/run"
    address = EffectAddress(saga, 0, f"{saga}/a#1", (1,))
    permit = await ledger.begin(
        address,
        BeginRequest(
            tool="shop.tool1",
            version=1,
            repeat=Repeat.LOOKED_UP,
            digest="",
            request={},
            ttl=10,
            owner="run",
        ),
    )
    assert isinstance(permit, Go)
    await ledger.finish(
        address, permit.attempt, FinishRequest(AttemptOutcome.APPLIED, result={"changed": True})
    )


async def measure_queries(dsn: str, sagas: int) -> dict[str, float]:
    """Return each query's median latency in milliseconds."""
    middle = f"order-{sagas // 2}"
    async with Ledger(dsn, connections=1) as ledger:
        queries: dict[str, Callable[[], Awaitable[object]]] = {
            "a step: begin and finish": lambda: record_step(ledger, sagas),
            "the sweeper's page of 500 sagas": lambda: ledger.sweep("ns", 500),
            "namespaces without a sweeper": lambda: ledger.unattended("ns", timedelta(hours=1)),
            "list": lambda: ledger.sagas("", 20),
            "list of one namespace": lambda: ledger.sagas("ns/", 20),
            "list of a namespace with one old saga": lambda: ledger.sagas("another/", 20),
            "show by workflow ID, without Temporal": lambda: ledger.sagas_of(middle),
            "unresolved steps": lambda: ledger.desk("ns/", 50),
            "approvals": lambda: ledger.gates("ns/", 50),
        }
        return {name: await _measure_median_ms(query) for name, query in queries.items()}


async def _measure_median_ms(query: Callable[[], Awaitable[object]]) -> float:
    elapsed_ms: list[float] = []
    for _ in range(_SAMPLES_PER_QUERY):
        started = time.perf_counter()
        await query()
        elapsed_ms.append(1000 * (time.perf_counter() - started))
    return statistics.median(elapsed_ms)


def main() -> None:
    """Populate a ledger, time the queries and print a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sagas", type=int, default=20_000)
    parser.add_argument("--running", type=int, default=1_000)
    options = parser.parse_args()
    sagas: int = options.sagas
    with own_database() as dsn:
        install(dsn)
        started = time.perf_counter()
        populate_ledger(dsn, sagas, options.running)
        print(
            f"{sagas:,} sagas + {options.running:,} running, filled in {time.perf_counter() - started:.0f} s\n"
        )
        print("| query | ms |\n|---|---:|")
        for name, elapsed_ms in asyncio.run(measure_queries(dsn, sagas)).items():
            print(f"| {name} | {elapsed_ms:.1f} |")


if __name__ == "__main__":
    main()
