"""`check_saga` injects its faults into the call that follows an approval, not into the one that asks for it."""

import uuid
from collections import defaultdict

import pytest
from temporalio import activity, workflow

from rescind import Call, Repeat, Request, RescindPlugin, Result, Risk, Saga, Tool, require_approval
from rescind.testing import Fault
from tests.rescind.approvals.conftest import People

pytestmark = pytest.mark.ci

CREDITS = defaultdict[str, set[str]](set)


class Credit(Request):
    """A credit for an account."""

    account: str


class Granted(Result):
    """The credit exists."""


@activity.defn
async def grant_credit(call: Call[Credit]) -> Granted:
    require_approval("the credit is above the limit")
    CREDITS[call.request.account].add(call.key)
    return Granted()


GRANT = Tool(
    name="bank.grant_credit",
    description="Grant a credit.",
    forward=grant_credit,
    repeat=Repeat.DEDUPLICATED,
    risk=Risk.HIGH,
)


@workflow.defn(sandboxed=False)
class GrantCredit:
    """A saga of one step, which asks for its approval when it runs."""

    @workflow.run
    async def run(self, account: str) -> None:
        async with Saga(approved=[GRANT.name]) as saga:
            await saga.step(GRANT, Credit(account=account), name="credit")
            await saga.commit()


async def approve(handle) -> None:
    people = People(handle)
    request = await people.asked("credit#1")
    await people.say("approve", digest=request.digest, who="anna")


async def test_response_is_lost_after_the_approval(check_rescind_saga, test_ledger):
    check = await check_rescind_saga(
        GrantCredit,
        lambda: uuid.uuid4().hex,
        lambda account: {"credits": len(CREDITS[account])},
        plugins=[RescindPlugin([GRANT], ledger=test_ledger, sweeping=None)],
        people=approve,
        faults=[Fault.LOST_ONCE],
    )
    assert [(point.step, point.fault, point.is_right) for point in check.points] == [
        ("credit", Fault.LOST_ONCE, True)
    ]
