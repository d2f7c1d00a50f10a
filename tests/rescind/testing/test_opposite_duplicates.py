"""`check_saga` gives each step's fault a run of its own, because the duplicates of two steps can cancel out."""

import uuid
from collections import defaultdict
from datetime import timedelta

import pytest
from temporalio import activity, workflow

from rescind import Saga
from rescind.testing import Fault

pytestmark = pytest.mark.release

WALLETS = defaultdict[str, dict[str, int]](lambda: {"balance": 0, "tickets": 0})


@activity.defn
async def top_up_wallet(customer: str) -> None:
    WALLETS[customer]["balance"] += 50


@activity.defn
async def pay_from_wallet(customer: str) -> None:
    WALLETS[customer]["balance"] -= 50


@activity.defn
async def grant_ticket(customer: str) -> None:
    WALLETS[customer]["tickets"] = 1


@workflow.defn(sandboxed=False)
class BuyTicket:
    """Neither of its payments is idempotent, and one undoes the other's effect on the balance."""

    @workflow.run
    async def run(self, customer: str) -> None:
        async with Saga(undoable_only=False) as saga:
            for step in (top_up_wallet, pay_from_wallet, grant_ticket):
                await workflow.execute_activity(step, customer, start_to_close_timeout=timedelta(seconds=30))
            await saga.commit(final=True)


async def test_duplicates_that_would_cancel_out_are_both_found(check_rescind_saga):
    check = await check_rescind_saga(
        BuyTicket,
        lambda: uuid.uuid4().hex,
        lambda customer: dict(WALLETS[customer]),
        activities=[top_up_wallet, pay_from_wallet, grant_ticket],
        faults=[Fault.LOST_ONCE],
    )
    assert {point.step: point.is_right for point in check.points} == {
        "top_up_wallet": False,
        "pay_from_wallet": False,
        "grant_ticket": True,
    }
