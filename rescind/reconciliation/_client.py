"""Starts a reconciliation from a Temporal client."""

from __future__ import annotations

from temporalio.client import Client, WorkflowHandle
from temporalio.service import RPCError, RPCStatusCode

from rescind.protocol import _system_workflows
from rescind.protocol._keys import split_saga_id
from rescind.worker._start_recovery import start_reconciliation


async def ensure_reconciliation(
    client: Client, saga: str, *, reference: str | None = None
) -> WorkflowHandle[object, _system_workflows.Reconciled]:
    """Start a saga's reconciliation, or signal the running one to reload its unresolved steps.

    The client needs the plugin or the Pydantic data converter. `reference` is a business reference for alerts.

    Raises:
        temporalio.service.RPCError: The server is unavailable.
    """
    task_queue = await get_saga_task_queue(client, saga)
    params = _system_workflows.ReconcileInput(saga=saga, task_queue=task_queue, reference=reference)
    return await start_reconciliation(client, params, min_version=0)


async def get_saga_task_queue(client: Client, saga: str) -> str | None:
    """Return the task queue of the saga's workflow, or None if Temporal no longer has the workflow."""
    workflow_id, run_id = split_saga_id(saga)
    try:
        description = await client.get_workflow_handle(workflow_id, run_id=run_id).describe()
    except RPCError as error:
        if error.status in (RPCStatusCode.NOT_FOUND, RPCStatusCode.INVALID_ARGUMENT):
            return None
        raise
    return description.task_queue
