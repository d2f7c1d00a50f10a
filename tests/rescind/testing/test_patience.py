"""`check_saga` waits for a slow saga, and reports a hang as a timeout."""

import asyncio
import uuid
from datetime import timedelta

import pytest
from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError

from rescind import Saga, undoable
from rescind.testing import Fault, RunVerdict, SagaNotTried, SagaNotWhole

pytestmark = pytest.mark.release

PATIENCE_SECONDS = 8
LOAVES = set[str]()
OPTIONS = workflow.ActivityConfig(
    start_to_close_timeout=timedelta(minutes=1), retry_policy=RetryPolicy(backoff_coefficient=1)
)


@activity.defn
async def bake(order: str) -> None:
    LOAVES.add(order)


@activity.defn
async def check_oven(mode: str) -> None:
    if mode == "retries":
        raise ApplicationError("still cold")


@workflow.defn(sandboxed=False)
class Bakery:
    """Takes longer than the patience, or never ends after a failure."""

    @workflow.run
    async def run(self, order: str, mode: str) -> None:
        try:
            await workflow.execute_activity(bake, order, **OPTIONS)
        except ActivityError:
            if mode == "slow":
                raise
            await workflow.wait_condition(lambda: mode != "waits")
            while True:
                await workflow.execute_activity(check_oven, mode, **OPTIONS)
                await asyncio.sleep(1)
        for _ in range(4 if mode == "slow" else 0):
            await asyncio.sleep(PATIENCE_SECONDS / 4)
            await workflow.execute_activity(bake, order, **OPTIONS)


def check_bakery(check_saga, mode, fault):
    return check_saga(
        Bakery,
        lambda: (uuid.uuid4().hex, mode),
        lambda arguments: ["loaf"] * (arguments[0] in LOAVES),
        activities=[bake, check_oven],
        faults=[fault],
        patience=timedelta(seconds=PATIENCE_SECONDS),
    )


async def test_run_that_advances_may_take_longer_than_the_patience(check_saga):
    check = await check_bakery(check_saga, "slow", Fault.LOST_ONCE)
    assert [point.found for point in check.points] == [RunVerdict.DONE] * 5


@pytest.mark.parametrize("mode", ["waits", "retries", "polls"])
@pytest.mark.one_case
async def test_hang_ends_without_a_verdict_and_does_not_pass(check_saga, mode):
    check = await check_bakery(check_saga, mode, Fault.FAILS)
    assert [point.found for point in check.wrong] == [RunVerdict.RUNNING]
    assert str(check).startswith("TIME ")
    with pytest.raises(SagaNotWhole, match=r"^Bakery has no verdict"):
        check.require()


async def test_baseline_whose_workflow_task_keeps_failing_names_that_error(check_saga):
    with pytest.raises(SagaNotTried, match="Expected value to be str, was <class 'list'>"):
        await check_bakery(check_saga, ["slow"], Fault.FAILS)


@activity.defn
async def knead(order: str, is_slow: bool) -> None:
    if is_slow:
        await asyncio.Event().wait()


@activity.defn
async def discard_dough() -> None:
    pass


undoable(knead, undo=discard_dough, idempotent=False, undo_idempotent=True, creates=True)


@workflow.defn(sandboxed=False)
class SlowBakery:
    """Its first step has one attempt, which a slow machine can overrun."""

    @workflow.run
    async def run(self, order: str, is_slow: bool) -> None:
        timeout = timedelta(seconds=3 if is_slow else 60)
        async with Saga() as saga:
            await workflow.execute_activity(knead, args=[order, is_slow], start_to_close_timeout=timeout)
            await workflow.execute_activity(bake, order, **OPTIONS)
            await saga.commit()


async def test_timeout_of_a_step_without_a_fault_is_no_verdict(check_rescind_saga):
    speeds = iter([False, False])  # the two baseline runs
    check = await check_rescind_saga(
        SlowBakery,
        lambda: (uuid.uuid4().hex, next(speeds, True)),
        lambda arguments: ["loaf"] * (arguments[0] in LOAVES),
        activities=[knead, discard_dough, bake],
        faults=[Fault.FAILS],
    )
    assert [point.found for point in check.wrong] == [RunVerdict.UNREACHED]
    with pytest.raises(SagaNotWhole, match=r"^SlowBakery has no verdict"):
        check.require()
