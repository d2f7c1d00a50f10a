"""A wire to a bank without keys. It is the pivot, and wraps a timeout so that Temporal cannot send it twice."""

from datetime import timedelta
from functools import partial
from typing import Any

import httpx
from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError

from rescind import NON_RETRYABLE, Risk, Saga, idempotency_key, undoable
from tests.system.applications.program import Declined, Program, Story, all_or_nothing, find, post

RETRIES = RetryPolicy(maximum_attempts=3, non_retryable_error_types=["Declined"])
OPTIONS = {"start_to_close_timeout": timedelta(seconds=30), "retry_policy": RETRIES}


@activity.defn
async def debit_wallet(order: str) -> str:
    return await post(order, "debits", key=idempotency_key(), amount=30)


@activity.defn
async def credit_wallet(order: str, debit: str) -> None:
    await post(order, "credits", key=idempotency_key(), reverses=debit)


@activity.defn
async def send_wire(order: str, account: str) -> str:
    try:
        return await post(order, "wires", reference=idempotency_key(), account=account, amount=30)
    except httpx.TransportError as error:
        raise ApplicationError("no response, so do not send it again", non_retryable=True) from error


async def find_debit(order: str) -> str | None:
    return await find(order, "debits", key=idempotency_key(), status="active")


async def find_wire(order: str) -> str | None:
    return await find(order, "wires", reference=idempotency_key())


def declare(rejected: Any) -> None:
    undoable(
        debit_wallet,
        undo=credit_wallet,
        lookup=find_debit,
        idempotent=True,
        rejected=rejected,
        lookup_by_key=True,
    )
    undoable(
        send_wire,
        undo=None,
        risk=Risk.HIGH,
        lookup=find_wire,
        idempotent=False,
        rejected=rejected,
        lookup_by_key=True,
    )


@workflow.defn
class WireByHand:
    """Credits the wallet if the wire fails."""

    @workflow.run
    async def run(self, order: str, account: str) -> None:
        debit = await workflow.execute_activity(debit_wallet, order, **OPTIONS)
        try:
            await workflow.execute_activity(send_wire, args=[order, account], **OPTIONS)
        except ActivityError:
            await workflow.execute_activity(credit_wallet, args=[order, debit], **OPTIONS)
            raise


@workflow.defn
class Wire:
    """Has the wire as its pivot."""

    @workflow.run
    async def run(self, order: str, account: str) -> None:
        async with Saga(pivot=send_wire, approved=[send_wire]) as saga:
            await workflow.execute_activity(debit_wallet, order, **OPTIONS)
            await workflow.execute_activity(send_wire, args=[order, account], **OPTIONS)
            await saga.commit()


PROGRAM = Program(
    activities=[debit_wallet, credit_wallet, send_wire],
    by_hand=WireByHand,
    with_rescind=Wire,
    declarations={"first": partial(declare, NON_RETRYABLE), "manual": partial(declare, [Declined])},
    stories={"paid": Story(("ben",), completes=True), "no account": Story(("eve",), completes=False)},
    declines=lambda entry: entry.get("account") == "eve",
    is_right=all_or_nothing(debits="credits", wires=None),
)
