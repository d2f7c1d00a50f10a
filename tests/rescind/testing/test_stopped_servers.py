"""Tests that each start a Temporal server share the session's ledger, but not their locks."""

from pathlib import Path

import pytest

from tests.docs.pages import run_pytest
from tests.support.stack_fixture import server_binary_variables

TEST = """
import asyncio, pytest
from temporalio import workflow
from temporalio.client import Client
from temporalio.worker import Worker
from rescind import RescindPlugin, Saga
from rescind.ledger import Ledger
from rescind.testing import own_temporal

@workflow.defn(sandboxed=False)
class Order:
    @workflow.run
    async def run(self, order: str) -> None:
        async with Saga(locks=[("orders", order)]) as saga:
            await saga.commit()

async def run_order(address, dsn, order):
    client = await Client.connect(address, plugins=[RescindPlugin(ledger=dsn, sweeping=None)])
    async with Worker(client, task_queue="q", workflows=[Order]), asyncio.timeout(40):
        await client.execute_workflow(Order.run, order, id=order, task_queue="q")

@pytest.mark.asyncio
async def test_orders(rescind_test_ledger, rescind_test_temporal):
    await run_order(rescind_test_temporal, rescind_test_ledger, "kept")
    for _ in range(2):
        with own_temporal() as address:
            await run_order(address, rescind_test_ledger, "17")

@pytest.mark.asyncio
async def test_only_the_running_server_has_sagas(rescind_test_ledger):
    async with Ledger(rescind_test_ledger) as ledger:
        assert [saga.id.split("/")[1] for saga in await ledger.sagas("", 10)] == ["kept"]
        assert (await ledger.verify()).differences == []
"""


@pytest.mark.release
def test_sagas_of_a_stopped_server_are_forgotten(tmp_path: Path) -> None:
    (tmp_path / "test_order.py").write_text(TEST)
    process = run_pytest(tmp_path, "test_order.py", **server_binary_variables())
    assert process.returncode == 0, process.stdout + process.stderr
