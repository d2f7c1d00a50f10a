"""`check_saga` loses the response of a compensation that no later step's failure reaches."""

import uuid
from collections import defaultdict
from datetime import timedelta

import pytest
from temporalio import activity, workflow

from rescind import NON_RETRYABLE, Saga, idempotency_key, undoable
from rescind.testing import Fault

pytestmark = pytest.mark.release

BOOKS = defaultdict[str, dict[str, int]](dict)


@activity.defn
async def charge_toll(car: str) -> None:
    BOOKS[car][idempotency_key()] = 5


@activity.defn
async def refund_toll(car: str) -> None:
    BOOKS[car][idempotency_key()] = -5


@activity.defn(name="refund_toll")
async def refund_toll_without_key(car: str) -> None:
    BOOKS[car][uuid.uuid4().hex] = -5


undoable(
    charge_toll, undo=refund_toll, idempotent=True, undo_idempotent=True, rejected=NON_RETRYABLE, creates=True
)


@workflow.defn(sandboxed=False)
class PayToll:
    """A saga of one step."""

    @workflow.run
    async def run(self, car: str) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(charge_toll, car, start_to_close_timeout=timedelta(seconds=30))
            await saga.commit()


@pytest.mark.parametrize(("refund", "is_right"), [(refund_toll, True), (refund_toll_without_key, False)])
async def test_double_refund_of_the_last_step_is_found(check_rescind_saga, refund, is_right):
    check = await check_rescind_saga(
        PayToll,
        lambda: uuid.uuid4().hex,
        lambda car: {"paid": sum(BOOKS[car].values())},
        activities=[charge_toll, refund],
        faults=[Fault.LOST_ONCE, Fault.CANCELLED],
    )
    assert [(point.step, point.fault, point.is_right) for point in check.points] == [
        ("charge_toll", Fault.LOST_ONCE, True),
        ("charge_toll", Fault.CANCELLED, True),
        ("undo of charge_toll", Fault.LOST_ONCE, is_right),
    ]
