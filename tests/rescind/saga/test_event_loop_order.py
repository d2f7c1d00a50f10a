"""The order in which cancellations reach steps, and the private asyncio attributes that sagas read."""

import asyncio
import logging
from contextlib import suppress

import pytest

from rescind import SagaRefused
from rescind._core.saga._cancellation import (
    InFlightTasks,
    is_result_dropped,
    redeliver_cancellation,
    run_shielded,
)
from rescind._core.saga._phase import SagaProgress
from rescind._core.saga._starting_steps import StartingSteps


@pytest.fixture(autouse=True)
def _without_workflow(monkeypatch):
    monkeypatch.setattr("rescind._core.saga._cancellation.raise_if_evicted", lambda: None)
    monkeypatch.setattr("temporalio.workflow.logger", logging.getLogger(__name__))


async def test_steps_are_cancelled_in_start_order_whatever_the_order_of_their_callers():
    in_flight, cancelled = InFlightTasks(), []

    async def run(step):
        try:
            await asyncio.Future()
        finally:
            cancelled.append(step)

    callers = {
        step: asyncio.create_task(in_flight.wait_for_step(step, asyncio.create_task(run(step))))
        for step in "abc"
    }
    await asyncio.sleep(0)
    for step in "cab":
        callers[step].cancel()
    await asyncio.wait(callers.values())
    assert cancelled == ["a", "b", "c"]


async def test_shielded_work_ends_and_its_caller_is_cancelled_at_the_next_await():
    release, events = asyncio.Event(), []

    async def call():
        with redeliver_cancellation():
            events.append(await run_shielded(release.wait()))
        events.append("left the block")
        await asyncio.Future()

    caller = asyncio.create_task(call())
    await asyncio.sleep(0)
    caller.cancel()
    await asyncio.sleep(0)
    release.set()
    await asyncio.wait([caller])
    assert events == [True, "left the block"]
    assert (caller.cancelled(), caller.cancelling()) == (True, 1)


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_dropped_result_is_predicted_before_the_caller_runs(is_cancelled):
    """This pins `_fut_waiter` and `_must_cancel`."""
    release, predictions = asyncio.Event(), []
    call = asyncio.create_task(release.wait())

    def predict(_):
        if is_cancelled:
            caller.cancel()
        predictions.append(is_result_dropped(caller, call))

    async def wait():
        await call

    call.add_done_callback(predict)
    caller = asyncio.create_task(wait())
    await asyncio.sleep(0)
    release.set()
    await asyncio.wait([caller])
    assert predictions == [caller.cancelled()] == [is_cancelled]


def test_step_counts_as_dropped_while_it_is_starting():
    steps = StartingSteps(SagaProgress())
    with steps.track("charge"):
        assert steps.get_dropped() == ["charge"]
    assert steps.get_dropped() == []


@pytest.mark.parametrize("is_committed", [False, True])
async def test_step_that_a_commit_rejects_counts_as_dropped_until_its_error_is_received(is_committed):
    """This pins `_log_traceback`."""
    progress = SagaProgress()
    progress.enter_block()
    if is_committed:
        progress.commit(is_final=False)
    steps = StartingSteps(progress)

    async def start():
        with steps.track("charge"):
            raise SagaRefused("rejected")

    task = asyncio.create_task(start())
    await asyncio.sleep(0)
    assert steps.get_dropped() == (["charge"] if is_committed else [])
    with suppress(SagaRefused):
        await task
    assert steps.get_dropped() == []
