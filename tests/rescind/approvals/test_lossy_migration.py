"""A migration that turns out to lose data waits for approval within its saga."""

import asyncio

import pytest
from temporalio import workflow
from temporalio.worker import Worker

from rescind import Saga
from rescind.tools.postgres import MIGRATE, Migrate
from tests.rescind.approvals.conftest import People
from tests.rescind.tools.postgres_fixtures import database, run, server, snapshot

__all__ = ["database", "server"]
pytestmark = pytest.mark.ci
STEP = "migrate#1"


@workflow.defn(sandboxed=False)
class RunMigration:
    @workflow.run
    async def run(self, request: Migrate) -> None:
        async with Saga(approved=[MIGRATE.name]) as saga:
            await saga.step(MIGRATE, request)
            await saga.commit()


@pytest.fixture
async def handle(connect_app, sagas, database):
    run(database, "ALTER TABLE orders ADD note text")
    up, down = "ALTER TABLE orders DROP item, DROP note", "ALTER TABLE orders ADD item text, ADD note text"
    client = await connect_app([MIGRATE])
    async with Worker(client, task_queue=sagas.task_queue, workflows=[RunMigration], max_cached_workflows=0):
        yield await sagas.start(RunMigration.run, Migrate(database="app", name="m", up=up, down=down))


async def read_reason(sagas, handle):
    [approval] = await sagas.ledger.gates(await sagas.saga_id(handle))
    return approval.shown["request"]["needs approval because"]


async def test_additional_data_loss_requires_new_approval(sagas, handle, database):
    """Pre-approval is not enough, no lock is held during the wait, and a further loss needs a new approval."""
    approvers = People(handle)
    first = await approvers.asked(STEP)
    assert "item of public.orders" in await read_reason(sagas, handle)
    assert "note" not in await read_reason(sagas, handle)
    run(database, "UPDATE orders SET note = 'new'")
    await approvers.say("approve", step=STEP, who="anna")
    while (await approvers.asked(STEP)).digest == first.digest:  # noqa: ASYNC110  (polls a query)
        await asyncio.sleep(0.05)
    assert "note of public.orders" in await read_reason(sagas, handle)
    assert run(database, "SELECT count(item), count(note) FROM orders") == [(2, 2)]
    await approvers.say("approve", step=STEP, who="anna")
    await handle.result()
    assert run(database, "SELECT * FROM orders ORDER BY id") == [(1,), (2,)]
    assert (await sagas.ledger.verify(await sagas.saga_id(handle))).differences == []


@pytest.mark.release
async def test_rejected_lossy_migration_fails_without_effect(sagas, handle, database):
    """The step fails without an effect."""
    await People(handle).asked(STEP)
    await People(handle).say("reject", step=STEP, who="anna", note="no")
    report = await sagas.report(handle)
    assert (report.outcome, [step.state for step in report.steps]) == ("undone", ["absent"])
    assert snapshot(database)["rows of public.orders"] == [("(1,tea,)",), ("(2,milk,)",)]
