"""Isolation with encryption, a transaction pooler, separate workflow and activity workers, and a deploy."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import pytest
from temporalio.client import Client
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind.ledger import Ledger
from tests.rescind.encryption.vault import make_keys
from tests.rescind.namespaces import new_namespace
from tests.rescind.worker.isolation.club import ACTIVITIES, TOOLS
from tests.rescind.worker.isolation.conftest import Club
from tests.rescind.worker.isolation.scripted import Scripted
from tests.support.postgres_cluster import DurablePostgres, run_pgbouncer

KEYS, MEMBER = make_keys("old"), "ada.lovelace@example.com"


@asynccontextmanager
async def deploy(address: str, namespace: str, dsn: str) -> AsyncGenerator[Club]:
    plugin = RescindPlugin(TOOLS.values(), ledger=dsn, keys=KEYS, sweeping=None)
    client = await Client.connect(address, namespace=namespace, plugins=[plugin])
    async with (
        Worker(client, task_queue="club", workflows=[Scripted], max_cached_workflows=0),
        Worker(client, task_queue="club", activities=ACTIVITIES),
        Ledger(dsn, keys=KEYS, connections=1) as ledger,
    ):
        yield Club(client, ledger, "club", MEMBER)


@pytest.mark.release
async def test_queue_survives_a_deploy_and_stores_no_name(stack_environment: dict[str, str]) -> None:
    address = stack_environment["TEMPORAL_ADDRESS"]
    namespace = await new_namespace(address, "club")
    with DurablePostgres() as database:
        database.install_ledger()
        with run_pgbouncer(database, size=1) as dsn:
            async with deploy(address, namespace, dsn) as club:
                holder = await club.hold("locked gold")
                first = await club.queue("set 1", "declared_charge", "commit", lock=True)
                second = await club.queue("locked 2", "declared_charge", "fail")
                assert [lock.resource for lock in await club.ledger.locks()] == [club.resource] * 3
                for table in ("resource_lock", "lock_request", "effect", "journal"):
                    assert MEMBER not in str(database.sql(f"select t::text from rescind.{table} t"))
            await holder.terminate()
            async with deploy(address, namespace, dsn) as club:
                assert (await club.end(first), await club.end(second)) == ("completed", "UndoIncomplete")
                assert (await club.ledger.verify()).differences == []
    assert (club.member.paid, club.member.writes) == (True, ["gold", "undo gold", "1", "2", "undo 2"])
