"""`check_saga` warns of a compensation that is not repeated after its response was lost."""

import uuid
from datetime import timedelta

import pytest
from temporalio import activity, workflow

from rescind import NON_RETRYABLE, Saga, idempotency_key, undoable
from rescind.testing import Fault

BERTHS = set[str]()


@activity.defn
async def book_berth(order: str) -> None:
    BERTHS.add(order)


async def find_berth(order: str) -> bool | None:
    return order in BERTHS or None


@activity.defn
async def cancel_berth(order: str) -> None:
    BERTHS.discard(order)


@activity.defn(name="cancel_berth")
async def cancel_berth_with_key(order: str) -> None:
    idempotency_key()
    BERTHS.discard(order)


@activity.defn
async def check_tide(_: str) -> None:
    pass


undoable(
    book_berth,
    undo=cancel_berth,
    lookup=find_berth,
    idempotent=True,
    rejected=NON_RETRYABLE,
    lookup_by_key=False,
    creates=True,
)


@workflow.defn(sandboxed=False)
class Moor:
    """Books a berth, and then makes a call that can fail."""

    @workflow.run
    async def run(self, order: str) -> None:
        async with Saga() as saga:
            for step in (book_berth, check_tide):
                await workflow.execute_activity(step, order, start_to_close_timeout=timedelta(seconds=30))
            await saga.commit()


@pytest.mark.ci
@pytest.mark.parametrize(("undo", "warnings"), [(cancel_berth, 1), (cancel_berth_with_key, 0)])
async def test_check_passes_but_warns_unless_the_compensation_sends_its_key(
    check_rescind_saga, undo, warnings
):
    report = await check_rescind_saga(
        Moor,
        lambda: uuid.uuid4().hex,
        lambda order: {"berths": ["booked"] * (order in BERTHS)},
        activities=[book_berth, undo, check_tide],
        faults=[Fault.LOST_ONCE],
    )
    assert str(report.require()).count("WARN") == warnings
    assert ("1 of them needed an operator" in str(report).splitlines()[-1]) is bool(warnings)
