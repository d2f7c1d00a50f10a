"""A saga is recovered only if its workflow has a known closed status, or is gone."""

import asyncio
import uuid
from datetime import timedelta
from typing import Any

import pytest
from temporalio import workflow
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.enums.v1 import WorkflowExecutionStatus
from temporalio.api.workflowservice.v1 import DeleteWorkflowExecutionRequest
from temporalio.client import Client
from temporalio.common import QueryRejectCondition
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind._core.worker._workflow_status import (
    SagaWorkflowState,
    describe_owner_workflow,
    describe_workflow_or_none,
    has_sealed_saga,
    is_workflow_open,
)
from tests.rescind.recovery.bank import TOOLS, ScriptedOrder
from tests.rescind.recovery.deployment import Deployment, list_charges, resume
from tests.rescind.sagas import until

_FUTURE_STATUS = 99


@workflow.defn(sandboxed=False)
class Relay:
    """Continues as new on a task queue without workers."""

    @workflow.run
    async def run(self) -> None:
        workflow.continue_as_new(task_queue="unserved")


def _report_statuses(client: Client, statuses: dict[str, int], monkeypatch: pytest.MonkeyPatch) -> None:
    """Answer as a server with other statuses would. The test server can neither pause nor invent one."""
    describe = client.workflow_service.describe_workflow_execution

    async def replace_status(request: Any, **options: Any) -> Any:
        response: Any = await describe(request, **options)
        info = response.workflow_execution_info
        info.status = statuses.get(request.execution.workflow_id, info.status)
        return response

    monkeypatch.setattr(client.workflow_service, "describe_workflow_execution", replace_status)


async def test_sweep_undoes_only_closed_workflows_although_the_client_rejects_queries(
    stack_environment: dict[str, str], ledger_dsn: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    bank = await Deployment.create(stack_environment, ledger_dsn)
    client = await Client.connect(
        bank.address,
        namespace=bank.client.namespace,
        plugins=[RescindPlugin(TOOLS.values(), ledger=ledger_dsn, sweeping=None)],
        default_workflow_query_reject_condition=QueryRejectCondition.NOT_OPEN,
    )
    async with Worker(client, task_queue="us", workflows=[ScriptedOrder]):
        paused, unknown, terminated = await asyncio.gather(
            *(bank.start_and_wait("charge", "wait", record=name) for name in "abc")
        )
        statuses = {
            paused.id: WorkflowExecutionStatus.WORKFLOW_EXECUTION_STATUS_PAUSED,
            unknown.id: _FUTURE_STATUS,
        }
        _report_statuses(client, statuses, monkeypatch)
        await terminated.terminate()

        swept = await bank.sweep()

        assert (swept.running, len(swept.undoing)) == (2, 1)
        assert [text for text in swept.questions if paused.id in text or unknown.id in text] == []
        assert [await is_workflow_open(client, order.id) for order in (paused, unknown, terminated)] == [
            True,
            True,
            False,
        ]
        await bank.wait_for_states(terminated, "closed", "undone")
        assert [(await resume(order), list_charges(order)) for order in (paused, unknown)] == 2 * [
            ("completed", ["us"])
        ]
        seals = [await has_sealed_saga(client, await order.describe()) for order in (paused, terminated)]
        assert seals == [True, False]


@pytest.mark.release  # the server takes up to a minute to delete a run
async def test_saga_is_gone_if_its_last_run_was_deleted_and_its_id_restarted(
    stack_environment: dict[str, str],
) -> None:
    client, name = await Client.connect(stack_environment["TEMPORAL_ADDRESS"]), f"relay-{uuid.uuid4()}"
    latest = client.get_workflow_handle(name)

    async def has_continued() -> bool:
        return (await latest.describe()).task_queue == "unserved"

    async with Worker(client, task_queue=name, workflows=[Relay]):
        first = await client.start_workflow(Relay.run, id=name, task_queue=name)
        await until(has_continued)
    saga, last_run = f"{name}/{first.result_run_id}", (await latest.describe()).run_id
    await latest.terminate()
    await client.start_workflow(
        Relay.run, id=name, task_queue="unserved", execution_timeout=timedelta(minutes=2)
    )
    assert (await describe_owner_workflow(client, saga)).status_text == "terminated"

    execution = WorkflowExecution(workflow_id=name, run_id=last_run)
    await client.workflow_service.delete_workflow_execution(
        DeleteWorkflowExecutionRequest(namespace=client.namespace, workflow_execution=execution)
    )

    async def is_deleted() -> bool:
        return await describe_workflow_or_none(client, name, last_run) is None

    await until(is_deleted, within=90)
    assert (await describe_owner_workflow(client, saga)).state is SagaWorkflowState.GONE
