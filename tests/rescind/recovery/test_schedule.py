"""The sweeper's schedule: made once, kept, brought up to date, and run."""

import asyncio
from datetime import timedelta

import pytest
from temporalio.client import (
    ScheduleActionExecutionStartWorkflow,
    ScheduleActionStartWorkflow,
    ScheduleOverlapPolicy,
)
from temporalio.service import RPCError, RPCStatusCode

from rescind._core.recovery._sweep_workflow import SweepResult
from rescind.recovery import SWEEP_ID, Sweeping, keep_sweeping
from tests.rescind.sagas import Sagas, until
from tests.rescind.toy_world import TOOLS
from tests.support.app import define_client

client = define_client(TOOLS, own_namespace="schedule")
"""A separate namespace: a sweep can outlive its deleted schedule, and would undo another file's sagas."""


@pytest.mark.release
@pytest.mark.timeout(300)
@pytest.mark.usefixtures("toy_worker")
async def test_sweep_schedule_is_created_once_and_updates_keep_pause(sagas: Sagas) -> None:
    """Two workers that make it at once make one; a change is taken over, a pause stays, a run looks once.

    The next one deletes it where it has found nothing for people.
    """
    rarely = Sweeping(every=timedelta(days=30), grace=timedelta(days=1))
    await asyncio.gather(*(keep_sweeping(sagas.client, rarely) for _ in range(3)))
    handle = sagas.client.get_schedule_handle(SWEEP_ID)
    try:
        found = (await handle.describe()).schedule
        assert found.policy.overlap is ScheduleOverlapPolicy.SKIP
        assert found.spec.intervals[0].every == timedelta(days=30)
        await handle.pause(note="not now")
        more = rarely.model_copy(update={"limit": 4000, "every": timedelta(days=20)})
        await keep_sweeping(sagas.client, more)
        found = (await handle.describe()).schedule
        assert (found.spec.intervals[0].every, found.state.paused) == (timedelta(days=20), True)
        assert isinstance(found.action, ScheduleActionStartWorkflow)
        await handle.unpause()
        await handle.trigger()

        async def has_acted() -> bool:
            return bool((await handle.describe()).info.recent_actions)

        await until(has_acted)
        started = (await handle.describe()).info.recent_actions[0].action
        assert isinstance(started, ScheduleActionExecutionStartWorkflow)
        run = sagas.client.get_workflow_handle(
            started.workflow_id, run_id=started.first_execution_run_id, result_type=SweepResult
        )
        swept = await run.result()
        assert swept.next_after == ""
        await handle.trigger(overlap=ScheduleOverlapPolicy.BUFFER_ONE)

        async def was_deleted() -> bool:
            try:
                await run.describe()
            except RPCError as error:
                return error.status is RPCStatusCode.NOT_FOUND
            return False

        if swept.is_idle:
            await until(was_deleted, within=180)  # the server deletes in the background
    finally:
        await handle.delete()
