"""A proxy's connection to Temporal and the ledger, which its recorder opens."""

from dataclasses import dataclass

from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import (
    DescribeWorkflowExecutionRequest,
    DescribeWorkflowExecutionResponse,
)
from temporalio.client import Client

from rescind.ledger import Ledger
from rescind.mcp._backend import Backend


@dataclass(frozen=True)
class Connection:
    """Temporal and the ledger, while the worker runs."""

    backend: Backend
    client: Client
    ledger: Ledger
    namespace_id: str

    async def describe(self, workflow_id: str) -> DescribeWorkflowExecutionResponse:
        """Describe a workflow. Unlike the SDK's method, this works for a status that the SDK does not know."""
        execution = WorkflowExecution(workflow_id=workflow_id)
        request = DescribeWorkflowExecutionRequest(namespace=self.client.namespace, execution=execution)
        return await self.client.workflow_service.describe_workflow_execution(request, retry=True)
