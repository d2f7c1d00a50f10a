"""Starts a saga's undo or reconciliation workflow from a Temporal client."""

from __future__ import annotations

from collections.abc import Sequence

from temporalio.client import Client, WorkflowHandle
from temporalio.common import WorkflowIDConflictPolicy, WorkflowIDReusePolicy

from rescind.protocol import _system_workflows
from rescind.protocol._activity_spec import truncate_summary
from rescind.protocol._formatting import escape_markdown
from rescind.protocol._keys import parse_saga_id
from rescind.protocol._report import SagaReport
from rescind.protocol._system_workflows import (
    UNDO_SAGA_WORKFLOW,
    UndoSagaInput,
    choose_operations_queue,
    undo_id,
)


def choose_application_queue(workflow_queue: str | None, step_queues: Sequence[str]) -> str | None:
    """Return the queue for a recovery's ledger activities and alerts. The workflow may be gone."""
    return workflow_queue or next(iter(step_queues), None)


async def start_undo(
    client: Client, order: UndoSagaInput, *, join: bool
) -> WorkflowHandle[object, SagaReport]:
    """Start the workflow that undoes a saga. Only one runs per saga at a time.

    Args:
        client: A client for the saga's namespace.
        order: The saga and steps to undo.
        join: If an undo is already running, return its handle, even if it has different input.

    Raises:
        temporalio.exceptions.WorkflowAlreadyStartedError: An undo is running and `join` is False.
        temporalio.service.RPCError: The server is unavailable.
    """
    scope = f", {len(order.steps)} of its steps" if order.steps is not None else ""
    conflict = WorkflowIDConflictPolicy.USE_EXISTING if join else WorkflowIDConflictPolicy.FAIL
    return await client.start_workflow(
        UNDO_SAGA_WORKFLOW,
        order,
        id=undo_id(order.saga),
        task_queue=choose_operations_queue(order.min_version),
        result_type=SagaReport,
        id_conflict_policy=conflict,
        id_reuse_policy=WorkflowIDReusePolicy.ALLOW_DUPLICATE,
        static_summary=truncate_summary(
            escape_markdown(f"undo {parse_saga_id(order.saga).short_name}{scope}")
        ),
        static_details=escape_markdown(order.why if order.proof else f"{order.who}: {order.why}"),
    )


async def start_reconciliation(
    client: Client, params: _system_workflows.ReconcileInput, min_version: int
) -> WorkflowHandle[object, _system_workflows.Reconciled]:
    """Start a saga's reconciliation, or signal the running one to reload its unresolved steps."""
    return await client.start_workflow(
        _system_workflows.RECONCILE_WORKFLOW,
        params,
        id=_system_workflows.reconciliation_id(params.saga),
        task_queue=choose_operations_queue(min_version),
        result_type=_system_workflows.Reconciled,
        id_conflict_policy=WorkflowIDConflictPolicy.USE_EXISTING,
        id_reuse_policy=WorkflowIDReusePolicy.ALLOW_DUPLICATE,
        start_signal=_system_workflows.REFRESH_SIGNAL,
        static_summary=_system_workflows.format_reconciliation_summary(params),
        static_details=_system_workflows.format_static_reconciliation_details(params.saga),
    )
