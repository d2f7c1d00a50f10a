"""A repair names the workflows whose quick steps neither the ledger nor a history shows."""

import json
from dataclasses import replace

import pytest
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import PollWorkflowTaskQueueRequest

from rescind._core._timings import TIMINGS
from rescind._core.recovery._task_queues import has_quick_steps
from rescind._core.temporal_reads._workflow_status import list_runs
from tests.rescind.recovery.deployment import Deployment
from tests.rescind.recovery.staged import install_ledger
from tests.rescind.sagas import eventually, until


@pytest.mark.parametrize("quick_steps", [True, False])
async def test_repair_names_a_run_that_closed_during_a_workflow_task_only_if_its_queue_has_quick_steps(
    stack_environment, ledger_dsn, monkeypatch, quick_steps
) -> None:
    monkeypatch.setattr(TIMINGS, "failover_report_seconds", 0)
    bank = await Deployment.create(stack_environment, ledger_dsn)
    client = bank.client
    async with bank.run_worker(quick_steps=quick_steps):
        waiting = await bank.start_and_wait("charge", "wait")
        if quick_steps:

            async def is_recorded() -> bool:
                return await has_quick_steps(client, "us", ())

            await until(is_recorded)
    interrupted = await bank.start("charge")
    poll = PollWorkflowTaskQueueRequest(namespace=client.namespace, task_queue=TaskQueue(name="us"))
    while (
        await client.workflow_service.poll_workflow_task_queue(poll)
    ).workflow_execution.workflow_id != interrupted.id:
        pass
    for order in (waiting, interrupted):
        await order.terminate()

    async def are_listed() -> bool:
        closed = {
            run.execution.workflow_id async for run in list_runs(client, "ExecutionStatus = 'Terminated'")
        }
        return {waiting.id, interrupted.id} <= closed

    await until(are_listed)
    restored = replace(bank, dsn=install_ledger(stack_environment)[1])

    output = await restored.run_command("restored", "--json")

    assert json.loads(output.out)["unseen_workflows"] == ([interrupted.id] if quick_steps else [])
    assert ("1 workflows need a check" in output.err) is quick_steps
    if quick_steps:
        async with restored.run_worker():
            await eventually(lambda: any(interrupted.id in alert.text for alert in bank.pager.alerts))
