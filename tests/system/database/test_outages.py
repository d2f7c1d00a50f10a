"""A crash or a synchronous failover fails no healthy saga, even if its tool has no lookup and is never called twice."""

import asyncio
from collections.abc import AsyncIterator, Iterator

import pytest

from tests.rescind.sagas import until
from tests.support.polling import wait_until
from tests.support.postgres_cluster import DurablePostgres, run_replicated_ledger
from tests.system.database.bank import STEPS, WAITING_FOR_STANDBY, Bank, run_bank

pytestmark = pytest.mark.trial


@pytest.fixture(scope="module")
def server() -> Iterator[DurablePostgres]:
    """A server that loses every commit in a crash unless the client makes it synchronous."""
    with DurablePostgres("synchronous_commit=off", "wal_writer_delay=10s") as running:
        yield running


@pytest.fixture(scope="module")
async def bank(stack_environment: dict[str, str], server: DurablePostgres) -> AsyncIterator[Bank]:
    async with run_bank(stack_environment["TEMPORAL_ADDRESS"], server.install_ledger()) as running:
        yield running


async def is_retrying(bank: Bank, order: str) -> bool:
    description = await bank.client.get_workflow_handle(order).describe()
    return any(pending.attempt > 1 for pending in description.raw_description.pending_activities)


@pytest.mark.parametrize("point", ["before-image", "charged", "refunded"])
async def test_outage_outlasts_the_attempt(bank: Bank, server: DurablePostgres, point: str) -> None:
    """The worker records the attempt's outcome when the database is back."""
    crashed, fails = asyncio.Event(), point == "refunded"

    async def crash() -> None:
        await asyncio.to_thread(server.kill)
        crashed.set()

    bank.hooks[point] = crash
    outcome = asyncio.ensure_future(bank.place_order(point, "call_once", fails=fails))
    await crashed.wait()
    await until(lambda: is_retrying(bank, point), within=90)
    await asyncio.to_thread(server.start)
    assert (await outcome, bank.list_charged_steps(point)) == (
        ("SagaUndone", []) if fails else ("completed", STEPS)
    )


async def test_crash_between_the_commit_of_an_attempt_and_its_response(
    bank: Bank, server: DurablePostgres
) -> None:
    """The attempt made no call, so it is withdrawn instead of leaving the step in doubt."""
    server.sql("alter system set synchronous_standby_names = 'absent'")
    await asyncio.to_thread(lambda: (server.stop(), server.start()))
    server.sql("checkpoint", "alter system reset synchronous_standby_names")  # applies after the crash
    outcome = asyncio.ensure_future(bank.place_order("unacknowledged", "call_once"))
    attempts = f"{WAITING_FOR_STANDBY} and strpos(query, 'begin') > 0"  # a route's renewal waits too
    await asyncio.to_thread(wait_until, lambda: server.sql(attempts))
    await asyncio.to_thread(lambda: (server.kill(), server.start()))
    assert (await outcome, bank.list_charged_steps("unacknowledged")) == ("completed", STEPS)
    assert server.sql("select 1 from rescind.effect where key like 'unacknowledged/%' and unmade > 0")


async def test_synchronous_failover_fails_no_healthy_saga(stack_environment: dict[str, str]) -> None:
    """One saga is recording a result and another its first attempt. Neither write reaches the standby."""
    with run_replicated_ledger(synchronous=True) as pair:
        async with run_bank(stack_environment["TEMPORAL_ADDRESS"], pair.dsn) as bank:
            bank.hooks["charged"] = lambda: asyncio.to_thread(pair.stop_replication)
            outcomes = []
            for order in ("first", "second"):
                outcomes.append(asyncio.ensure_future(bank.place_order(order, "call_once")))
                await asyncio.to_thread(
                    wait_until, lambda: len(pair.primary.sql(WAITING_FOR_STANDBY)) >= len(outcomes)
                )
            await asyncio.to_thread(pair.fail_over)
            assert await asyncio.gather(*outcomes) == ["completed"] * 2
            assert bank.list_charged_steps("first") == bank.list_charged_steps("second") == STEPS
