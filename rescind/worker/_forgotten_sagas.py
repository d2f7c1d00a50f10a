"""Detects a saga that its running workflow will neither commit nor undo."""

from __future__ import annotations

from datetime import timedelta

from temporalio.api.common.v1 import Header, WorkflowExecution
from temporalio.api.enums.v1 import ContinueAsNewInitiator, QueryRejectCondition
from temporalio.api.query.v1 import WorkflowQuery
from temporalio.api.workflowservice.v1 import QueryWorkflowRequest
from temporalio.client import Client
from temporalio.converter import WorkflowSerializationContext
from temporalio.service import RPCError

from rescind.protocol._keys import parse_saga_id
from rescind.protocol._open_saga_query import OPEN_SAGA_HEADER_PREFIX, OPEN_SAGA_QUERY

_RPC_TIMEOUT = timedelta(seconds=3)

_NEW_EXECUTION_INITIATORS = (
    ContinueAsNewInitiator.CONTINUE_AS_NEW_INITIATOR_RETRY,
    ContinueAsNewInitiator.CONTINUE_AS_NEW_INITIATOR_CRON_SCHEDULE,
)


async def is_saga_forgotten(client: Client, saga: str) -> bool:
    """Return whether the saga's running workflow is proven not to have it open. Without an answer, return False.

    A workflow forgets a saga through a discarded workflow task, a reset, a retry or the next cron run. The result is
    also True for a saga that has just ended, so read the ledger again before acting on it.
    """
    parts = parse_saga_id(saga)
    handle = client.get_workflow_handle(parts.workflow_id)
    try:
        if parts.key:  # a run that waits for its cron time or retry backoff answers no query
            first = await anext(handle.fetch_history_events(page_size=1, rpc_timeout=_RPC_TIMEOUT))
            started = first.workflow_execution_started_event_attributes
            is_new_execution = started.initiator in _NEW_EXECUTION_INITIATORS
            if is_new_execution and started.continued_execution_run_id != parts.execution:
                return True
        return await _query_open_saga(client, parts.workflow_id, saga) == [False]
    except RPCError:
        return False


async def _query_open_saga(client: Client, workflow_id: str, saga: str) -> list[object]:
    """Return the query's results, or none if the workflow has closed. `WorkflowHandle.query` takes no headers."""
    context = WorkflowSerializationContext(namespace=client.namespace, workflow_id=workflow_id)
    converter = client.data_converter.with_context(context)
    (value,) = await converter.encode([None])
    request = QueryWorkflowRequest(
        namespace=client.namespace,
        execution=WorkflowExecution(workflow_id=workflow_id),
        query=WorkflowQuery(
            query_type=OPEN_SAGA_QUERY, header=Header(fields={OPEN_SAGA_HEADER_PREFIX + saga: value})
        ),
        query_reject_condition=QueryRejectCondition.QUERY_REJECT_CONDITION_NOT_OPEN,
    )
    response = await client.workflow_service.query_workflow(request, timeout=_RPC_TIMEOUT)
    return await converter.decode(response.query_result.payloads)
