"""How a reconciliation is opened: by the workflow that could not undo everything, or by a client."""

from __future__ import annotations

from temporalio.client import Client, WorkflowHandle
from temporalio.common import WorkflowIDConflictPolicy, WorkflowIDReusePolicy
from temporalio.service import RPCError, RPCStatusCode

from rescind.protocol._system_workflows import (
    LOOK_AGAIN,
    OPERATIONS_QUEUE,
    RECONCILE,
    Reconciled,
    ReconcileOrder,
    details_of_reconciliation,
    reconciliation_id,
    summary,
)


async def ensure_reconciliation(
    client: Client, saga: str, *, reference: str | None = None
) -> WorkflowHandle[object, Reconciled]:
    """Open a saga's reconciliation from a client, or tell the open one to look again.

    Args:
        client: A client of the saga's namespace, with the plugin or with Pydantic's data converter.
        saga: Workflow id and first run id, joined by '/'.
        reference: What the business calls the case.

    Raises:
        temporalio.service.RPCError: The server does not answer.
    """
    order = ReconcileOrder(saga=saga, task_queue=await queue_of(client, saga), reference=reference)
    return await client.start_workflow(
        RECONCILE,
        order,
        id=reconciliation_id(saga),
        task_queue=OPERATIONS_QUEUE,
        result_type=Reconciled,
        id_conflict_policy=WorkflowIDConflictPolicy.USE_EXISTING,
        id_reuse_policy=WorkflowIDReusePolicy.ALLOW_DUPLICATE,
        start_signal=LOOK_AGAIN,
        static_summary=summary(order),
        static_details=details_of_reconciliation(saga),
    )


async def queue_of(client: Client, saga: str) -> str | None:
    """The task queue of the workflow that had the saga; None where Temporal has forgotten it.

    Raises:
        temporalio.service.RPCError: The server does not answer.
    """
    workflow_id, _, run = saga.rpartition("/")
    try:
        described = await client.get_workflow_handle(workflow_id, run_id=run).describe()
    except RPCError as error:
        if error.status in (RPCStatusCode.NOT_FOUND, RPCStatusCode.INVALID_ARGUMENT):
            return None
        raise
    return described.task_queue
