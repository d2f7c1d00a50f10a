"""The tests of the adoption guide's transfer, which know nothing about Rescind."""

from contextlib import asynccontextmanager

import pytest
from temporalio import activity
from temporalio.client import WorkflowFailureError
from temporalio.testing import WorkflowEnvironment
from temporalio.worker import Replayer, Worker

import bank
from activities import Transfer, deposit, refund, withdraw
from workflows import SendMoney

pytestmark = pytest.mark.asyncio


@pytest.fixture(autouse=True)
def empty_bank():
    bank.entries.clear()
    bank.balances.clear()


@asynccontextmanager
async def send(transfer, activities=(withdraw, deposit, refund)):
    async with await WorkflowEnvironment.start_time_skipping() as env:
        async with Worker(env.client, task_queue="bank", workflows=[SendMoney], activities=activities):
            yield await env.client.start_workflow(SendMoney.run, transfer, id="transfer", task_queue="bank")


async def test_money_arrives_and_history_replays():
    async with send(Transfer("t1", "ada", "ben", 30), [withdraw, deposit]) as handle:
        assert await handle.result() == "entry-2"
        history = await handle.fetch_history()
    assert bank.balances == {"ada": 70, "ben": 130}
    await Replayer(workflows=[SendMoney]).replay_workflow(history)


@pytest.mark.parametrize(("target", "amount"), [("ben", 500), ("closed", 30)])
async def test_decline_moves_no_money(target, amount):
    async with send(Transfer("t1", "ada", target, amount)) as handle:
        with pytest.raises(WorkflowFailureError) as failure:
            await handle.result()
    assert failure.value.cause.cause.type == "Declined"
    assert bank.balances["ada"] == 100


async def test_failing_deposit_is_refunded():
    @activity.defn(name="deposit")
    async def fail(transfer: Transfer) -> str:
        raise RuntimeError("the bank is down")

    async with send(Transfer("t1", "ada", "ben", 30), [withdraw, fail, refund]) as handle:
        with pytest.raises(WorkflowFailureError) as failure:
            await handle.result()
    assert failure.value.cause.cause.message == "the bank is down"
    assert bank.balances["ada"] == 100
