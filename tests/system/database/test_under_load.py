"""Concurrent sagas on a database with `fsync=on`: no duplicate, no unreported effect and no hang.

Where a fault strikes depends on timing, so those modes run only with RESCIND_SOAK=1. See test_outages.py.
"""

import asyncio
import itertools
import os
from collections import Counter
from collections.abc import Callable, Generator
from contextlib import contextmanager

import pytest

from rescind.ledger import Ledger
from rescind.recovery import SWEEP_ID
from tests.support.polling import wait_until
from tests.support.postgres_cluster import DurablePostgres, run_pgbouncer, run_replicated_ledger
from tests.system.database.bank import STEPS, WAITING_FOR_STANDBY, Bank, run_bank

IS_SOAK = bool(os.environ.get("RESCIND_SOAK"))
SAGAS = int(os.environ.get("RESCIND_LOAD_SAGAS", "300" if IS_SOAK else "18"))
SOAK_MODES = ["none", "crash", "failover", "sync-failover", "session-pool", "prepared-pool"]
CONCURRENCY = 16


@contextmanager
def run_database(mode: str) -> Generator[tuple[str, list[Callable[[], None]]]]:
    """Yield a worker's DSN and the faults to inject."""

    def fail_over() -> None:
        pair.stop_replication()
        # Wait for a write that the standby lacks. A synchronous one does not become visible.
        journal = "select count(*) from rescind.journal"
        entries = pair.primary.sql(journal)
        wait_until(lambda: pair.primary.sql(journal) != entries or pair.primary.sql(WAITING_FOR_STANDBY))
        pair.fail_over(outage_seconds=20)

    def crash() -> None:
        server.kill()
        server.start()

    if mode.endswith("failover"):
        with run_replicated_ledger(synchronous=mode == "sync-failover") as pair:
            yield pair.dsn, [fail_over]
        return
    with DurablePostgres() as server:
        dsn = server.install_ledger()
        if not mode.endswith("pool"):
            yield dsn, [crash] * 8 if mode == "crash" else []
            return
        pool_mode, size = ("session", 20) if mode == "session-pool" else ("transaction", 3)
        with run_pgbouncer(
            server, mode=pool_mode, size=size, track_prepared=mode == "prepared-pool"
        ) as pooled:
            yield pooled, []


async def place_orders(bank: Bank, faults: list[Callable[[], None]]) -> dict[str, str | None]:
    """Run sagas, of which every third fails on purpose, until all faults are over. Return their outcomes."""
    outcomes: dict[str, str | None] = {}
    numbers = itertools.count()

    def inject_faults() -> None:
        for index, fault in enumerate(faults, 1):
            due = SAGAS * index // (len(faults) + 1)
            wait_until(lambda due=due: len(outcomes) >= due, 600)
            fault()

    async def run_customer() -> None:
        while (number := next(numbers)) < SAGAS or not injection.done():
            order = f"{'healthy' if number % 3 else 'declined'}-{number}"
            tool = "call_once" if number % 2 else "looked_up"
            outcomes[order] = await bank.place_order(order, tool, fails=not number % 3)

    injection = asyncio.ensure_future(asyncio.to_thread(inject_faults))
    await asyncio.gather(injection, *(run_customer() for _ in range(CONCURRENCY)))
    return outcomes


@pytest.mark.release
@pytest.mark.parametrize("mode", ["transaction-pool", *(SOAK_MODES if IS_SOAK else ())])
async def test_sagas_under_load(stack_environment: dict[str, str], mode: str) -> None:
    """Only a failover that loses writes may need an operator, who is then alerted."""
    with run_database(mode) as (dsn, faults):
        async with run_bank(stack_environment["TEMPORAL_ADDRESS"], dsn) as bank:
            outcomes = await place_orders(bank, faults)
            print(mode, Counter((order.partition("-")[0], outcome) for order, outcome in outcomes.items()))  # noqa: T201  (shown by -rP)
            await bank.client.get_schedule_handle(SWEEP_ID).trigger()
            failed = {order for order, outcome in outcomes.items() if outcome != "completed"}
            await asyncio.to_thread(
                wait_until, lambda: not any(map(bank.list_charged_steps, failed - bank.alerted))
            )
        async with Ledger(dsn) as ledger:
            assert (await ledger.verify()).differences == []
    assert [charge for charge, count in bank.calls.items() if count > 1] == []
    for order, outcome in outcomes.items():
        if mode != "failover":
            assert outcome == ("completed" if order.startswith("healthy") else "SagaUndone"), order
        if outcome != "UndoIncomplete":
            assert bank.list_charged_steps(order) == (STEPS if outcome == "completed" else []), order
