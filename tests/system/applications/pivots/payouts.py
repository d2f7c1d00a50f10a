"""A payout run with one concurrent saga for each seller. Its bank has no idempotency keys, and recalls nothing."""

import asyncio
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.exceptions import ActivityError

from rescind import Risk, Saga, SagaRefused, UndoIncomplete, idempotency_key, undoable
from tests.system.applications.program import Declined, find, post

OPTIONS = {"start_to_close_timeout": timedelta(seconds=30)}


@activity.defn
async def debit_balance(account: str) -> str:
    return await post(account, "debits", key=idempotency_key())


@activity.defn
async def restore_balance(account: str, debit: str) -> None:
    await post(account, "credits", key=idempotency_key(), reverses=debit)


async def find_debit(account: str) -> str | None:
    return await find(account, "debits", key=idempotency_key(), status="active")


@activity.defn
async def pay_seller(account: str) -> str:
    return await post(account, "payouts", reference=idempotency_key())


async def find_payout(account: str) -> str | None:
    return await find(account, "payouts", reference=idempotency_key())


@activity.defn
async def send_statement(account: str) -> str:
    return await post(account, "statements", key=idempotency_key())


async def find_statement(account: str) -> str | None:
    return await find(account, "statements", key=idempotency_key())


undoable(debit_balance, undo=restore_balance, lookup=find_debit, idempotent=True, lookup_by_key=True)
undoable(
    pay_seller,
    undo=None,
    risk=Risk.HIGH,
    lookup=find_payout,
    idempotent=False,
    rejected=[Declined],
    lookup_by_key=True,
)
undoable(
    send_statement,
    undo=None,
    risk=Risk.HIGH,
    lookup=find_statement,
    idempotent=True,
    rejected=[Declined],
    lookup_by_key=True,
)
ACTIVITIES = [debit_balance, restore_balance, pay_seller, send_statement]


@workflow.defn
class PayoutRun:
    """Returns each seller's outcome. Starting its workflow ID again pays those who are still owed."""

    @workflow.run
    async def run(self, batch: str, sellers: int) -> list[str]:
        return await asyncio.gather(*(self.pay(batch, str(seller)) for seller in range(sellers)))

    async def pay(self, batch: str, seller: str) -> str:
        account = f"{batch}.{seller}"
        try:
            async with Saga(
                key=seller, once=True, pivot=pay_seller, approved=[pay_seller, send_statement]
            ) as saga:
                await workflow.execute_activity(debit_balance, account, **OPTIONS)
                await workflow.execute_activity(pay_seller, account, **OPTIONS)
                await workflow.execute_activity(send_statement, account, **OPTIONS)
                await saga.commit()
        except UndoIncomplete:  # the money may have left, so this is never retried
            return "unfinished"
        except SagaRefused:
            return "skipped"
        except ActivityError:
            return "declined"
        return "paid"
