"""A namespace and a ledger of a test's own."""

import asyncio
import uuid
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import pytest
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import ResetWorkflowExecutionRequest
from temporalio.client import Client, WorkflowFailureError
from temporalio.worker import Worker

from rescind import RescindPlugin
from tests.rescind.encryption import vault
from tests.rescind.recovery.deployment import run_rescind

QUEUE = "vault"


@dataclass
class Deployment:
    """Runs workers with the vault's tools, and commands."""

    environment: dict[str, str]

    @asynccontextmanager
    async def run_worker(self, workflow: type, **client_options: Any) -> AsyncGenerator[Client]:
        client = await Client.connect(
            self.environment["TEMPORAL_ADDRESS"],
            namespace=self.environment["TEMPORAL_NAMESPACE"],
            plugins=[
                RescindPlugin(
                    [vault.DEPOSIT, vault.READ], ledger=self.environment["RESCIND_LEDGER_DSN"], sweeping=None
                )
            ],
            **client_options,
        )
        activities = [vault.hold_card, vault.release_card]
        async with Worker(
            client, task_queue=QUEUE, workflows=[workflow], activities=activities, max_cached_workflows=0
        ):
            yield client

    async def cli(self, *arguments: str, code: int = 0) -> str:
        result = await run_rescind(arguments, self.environment)
        assert result.code == code, result
        return result.err if code else result.out


async def reset_and_fail(client: Client, workflow_id: str, task: int = 0) -> str:
    """Reset a workflow to one of its workflow tasks, and return the type of the failure that must follow."""
    handle = client.get_workflow_handle(workflow_id)
    events = (await handle.fetch_history()).events
    tasks = [event.event_id for event in events if event.HasField("workflow_task_completed_event_attributes")]
    await client.workflow_service.reset_workflow_execution(
        ResetWorkflowExecutionRequest(
            namespace=client.namespace,
            workflow_execution=WorkflowExecution(workflow_id=workflow_id),
            workflow_task_finish_event_id=tasks[task],
            request_id=str(uuid.uuid4()),
        )
    )
    with pytest.raises(WorkflowFailureError) as failure:
        await asyncio.wait_for(handle.result(), 60)
    return failure.value.cause.type
