"""Which steps count as cancelled, abandoned or delivered, without a workflow."""

import asyncio
from datetime import UTC, datetime

import pytest

from rescind._core.protocol._checkpoint import SagaCheckpoint
from rescind._core.protocol._report import Record
from rescind._core.protocol._states import RecordState
from rescind._core.saga._step_records import StepRecords
from rescind._core.saga._step_tasks import StepTasks


@pytest.fixture
def record():
    return Record(step="charge#1", seq=(1,), tool="charge", summary="", started=datetime.now(UTC))


@pytest.fixture
def tasks(record):
    steps = StepRecords(SagaCheckpoint())
    steps.push(record)
    return StepTasks(steps)


@pytest.mark.parametrize(
    "state", [RecordState.APPLIED, RecordState.UNDOING, RecordState.ABSENT, RecordState.UNDONE]
)
async def test_step_that_raised_is_abandoned_while_its_effect_remains(tasks, record, state):
    tasks.start(record)
    tasks.abandon(record)
    tasks.finish(record)
    record.state = state
    remains = state in (RecordState.APPLIED, RecordState.UNDOING)
    assert tasks.get_abandoned_steps() == ([record] if remains else [])
    assert tasks.list_cancelled_steps() == []
    assert tasks.was_delivered(record) is False


async def test_step_that_is_cancelled_before_its_outcome_counts_until_it_is_absent(tasks, record):
    async def run():
        tasks.start(record)
        try:
            await asyncio.Future()
        finally:
            tasks.abandon(record)
            tasks.finish(record)

    task = asyncio.create_task(run())
    await asyncio.sleep(0)
    task.cancel()
    assert tasks.has_running_cancelled_step()
    await asyncio.wait([task])
    assert tasks.list_cancelled_steps() == [record]
    record.state = RecordState.ABSENT
    assert tasks.list_cancelled_steps() == []


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_applied_step_is_cancelled_if_its_caller_drops_the_result(tasks, record, is_cancelled):
    async def run():
        tasks.assign_to_current_task(record)
        record.state = RecordState.APPLIED
        if is_cancelled:
            asyncio.get_running_loop().call_soon(caller.cancel)

    async def call():
        await tasks.watch_call(asyncio.create_task(run()))

    caller = asyncio.create_task(call())
    await asyncio.wait([caller])
    assert tasks.list_cancelled_steps() == ([record] if is_cancelled else [])
    assert tasks.was_delivered(record) is not is_cancelled
    assert not tasks.has_any


def test_delivery_of_a_step_from_the_ledger_is_unknown(tasks, record):
    record.started = None
    assert tasks.was_delivered(record) is None
