"""A reconciliation learns in one workflow task that its step is closed, and then that its alert has arrived."""

import asyncio
from typing import Any

from temporalio import activity
from temporalio.client import Client, WorkflowHandle
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from rescind._core.reconciliation._workflow import ReconcileWorkflow
from tests.compat.patches.before.stage import wait_for_event

SCENARIOS = {"rescind-clears-cancelled-alert": ReconcileWorkflow}
RESOLVED = {"epoch": 0, "state": "unwinding", "steps": [], "total": 0, "channels": ["pager"]}
STEP = {"step": "charge#1", "seq": [1], "tool": "activity.charge", "summary": "charge", "known": "declined"}
STUCK = RESOLVED | {
    "steps": [STEP | {"state": "stuck", "how": "failed", "since": 5, "reversal": None}],
    "total": 1,
    "is_searchable": False,
}


class Activities:
    """The reconciliation's activities. The second read and the alert return when they are told to."""

    def __init__(self) -> None:
        self.numbers = set[int]()
        self.may_answer, self.may_deliver = asyncio.Event(), asyncio.Event()

    @activity.defn(name="rescind.look_what_is_open")
    async def list_unresolved(self, _params: Any) -> Any:
        if activity.info().activity_id == "look-1":
            return STUCK
        await self.may_answer.wait()
        return RESOLVED

    @activity.defn(name="rescind.alert")
    async def send_alert(self, params: Any) -> None:
        self.numbers.add(params["alert"]["number"])
        await self.may_deliver.wait()

    @activity.defn(name="rescind.close_reconciliation")
    async def close(self, _params: Any) -> None:
        pass


async def close_during_alert(address: str, name: str, activities: Activities) -> WorkflowHandle:
    """Both activities complete while no worker takes workflow tasks."""
    client = await Client.connect(address, data_converter=pydantic_data_converter, identity="recorder")
    functions = [activities.list_unresolved, activities.send_alert, activities.close]
    options = {
        "task_queue": name,
        "workflows": [ReconcileWorkflow],
        "workflow_runner": UnsandboxedWorkflowRunner(),
        "max_cached_workflows": 0,
    }
    async with Worker(client, task_queue=name, activities=functions):
        async with Worker(client, **options):
            params = {"saga": "order/run", "task_queue": name}
            handle = await client.start_workflow(ReconcileWorkflow.run, params, id=name, task_queue=name)
            await wait_for_event(handle, "TIMER_STARTED")
            await handle.signal("look_again")
            await wait_for_event(handle, "ACTIVITY_TASK_SCHEDULED", 3)
        for count, gate in enumerate((activities.may_answer, activities.may_deliver), 2):
            gate.set()
            await wait_for_event(handle, "ACTIVITY_TASK_COMPLETED", count)
        async with Worker(client, **options):
            await handle.result()
    return handle


async def run_scenario(address: str, _dsn: str, patch: str) -> WorkflowHandle:
    return await close_during_alert(address, patch, Activities())
