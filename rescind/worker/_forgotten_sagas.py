"""Detects a saga that its running workflow will neither commit nor undo."""

from __future__ import annotations

from datetime import timedelta

from temporalio.api.enums.v1 import ContinueAsNewInitiator
from temporalio.client import Client, WorkflowQueryFailedError, WorkflowQueryRejectedError
from temporalio.common import QueryRejectCondition
from temporalio.service import RPCError

from rescind.protocol._keys import parse_saga_id
from rescind.protocol._open_saga_query import OPEN_SAGA_MARKER, OPEN_SAGA_QUERY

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
        is_open: object = await handle.query(
            OPEN_SAGA_QUERY,
            args=[OPEN_SAGA_MARKER, saga],
            reject_condition=QueryRejectCondition.NOT_OPEN,
            rpc_timeout=_RPC_TIMEOUT,
        )
    except (RPCError, WorkflowQueryFailedError, WorkflowQueryRejectedError):
        return False
    return is_open is False
