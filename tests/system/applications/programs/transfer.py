"""The transfer of the adoption page, `docs/existing-application.md`, against a bank with an HTTP API."""

from datetime import timedelta
from functools import partial
from typing import Any

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError

from rescind import Risk, Saga, undoable
from tests.compat.keywords import new_keywords
from tests.system.applications.program import Declined, Program, Story, all_or_nothing, find, post

RETRIES = RetryPolicy(maximum_attempts=3, non_retryable_error_types=["Declined"])
OPTIONS = {"start_to_close_timeout": timedelta(seconds=10), "retry_policy": RETRIES}
REPEATABLE_REFUND = new_keywords(undo_idempotent=True) or {
    "undoes_remainder": True
}  # as each release's page says


@activity.defn
async def withdraw(reference: str) -> str:
    return await post(reference, "withdrawals", key=f"{reference}-out", account="ada", amount=-30)


@activity.defn
async def refund(reference: str) -> str:
    return await post(reference, "refunds", key=f"{reference}-back", account="ada", amount=30)


@activity.defn
async def deposit(reference: str, target: str) -> str:
    return await post(reference, "deposits", key=f"{reference}-in", account=target, amount=30)


async def find_withdrawal(reference: str) -> str | None:
    if await find(reference, "refunds", key=f"{reference}-back"):
        return None
    return await find(reference, "withdrawals", key=f"{reference}-out")


async def find_deposit(reference: str) -> str | None:
    return await find(reference, "deposits", key=f"{reference}-in")


def declare(**options: Any) -> None:
    undoable(
        withdraw,
        undo=refund,
        lookup=find_withdrawal,
        lookup_by_key=False,
        idempotent=True,
        effect_id=lambda args, _: args.reference,
        rejected=[Declined],
        **options,
    )
    undoable(
        deposit,
        undo=None,
        risk=Risk.HIGH,
        lookup=find_deposit,
        idempotent=True,
        rejected=[Declined],
        lookup_by_key=False,
    )


@workflow.defn
class SendMoneyByHand:
    """Refunds if the deposit fails."""

    @workflow.run
    async def run(self, reference: str, target: str) -> str:
        await workflow.execute_activity(withdraw, reference, **OPTIONS)
        try:
            return await workflow.execute_activity(deposit, args=[reference, target], **OPTIONS)
        except ActivityError:
            await workflow.execute_activity(refund, reference, **OPTIONS)
            raise


@workflow.defn
class SendMoney:
    """Has the deposit as its pivot."""

    @workflow.run
    async def run(self, reference: str, target: str) -> str:
        async with Saga(pivot=deposit, approved=[deposit]) as saga:
            await workflow.execute_activity(withdraw, reference, **OPTIONS)
            entry = await workflow.execute_activity(deposit, args=[reference, target], **OPTIONS)
            await saga.commit(final=True)
        return entry


PROGRAM = Program(
    activities=[withdraw, refund, deposit],
    by_hand=SendMoneyByHand,
    with_rescind=SendMoney,
    declarations={"first": declare, "manual": partial(declare, **REPEATABLE_REFUND)},
    stories={"paid": Story(("ben",), completes=True), "no account": Story(("eve",), completes=False)},
    declines=lambda entry: entry["account"] == "eve",
    is_right=all_or_nothing(withdrawals="refunds", deposits=None),
)
