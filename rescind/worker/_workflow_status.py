"""Reads the status of the workflow that owns a saga from Temporal."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum

from temporalio.client import Client, WorkflowExecutionDescription, WorkflowExecutionStatus
from temporalio.service import RPCError, RPCStatusCode

from rescind.contract._errors import truncate_and_escape
from rescind.protocol._keys import split_saga_id

_DESCRIBE_TIMEOUT = timedelta(seconds=5)

_MAX_RUNS_SEARCHED = 50
"""How many runs to search for a saga whose workflow ID has been reused."""


class SagaWorkflowState(StrEnum):
    """The state of a saga's workflow. CLOSED is any end other than COMPLETED; GONE means unknown to Temporal."""

    RUNNING = "running"
    COMPLETED = "completed"
    CLOSED = "closed"
    GONE = "gone"


@dataclass(frozen=True, slots=True)
class OwnerWorkflowStatus:
    """The workflow that owns a saga.

    Attributes:
        state: The simplified execution status.
        status_text: The status as shown in messages.
        task_queue: The workflow's task queue, or None if the workflow is gone.
        task_failures: How often the current workflow task has failed. Such failures do not unwind the saga.
        blocked_reason: Describes a pending activity that keeps failing or that no worker can run.
    """

    state: SagaWorkflowState
    status_text: str
    task_queue: str | None = None
    task_failures: int = 0
    blocked_reason: str | None = None


async def describe_owner_workflow(client: Client, saga: str) -> OwnerWorkflowStatus:
    """Describe the latest run of a saga's workflow, following resets and continue-as-new.

    Raises:
        temporalio.service.RPCError: The server is unavailable.
    """
    workflow_id, first_run = split_saga_id(saga)
    last = await describe_workflow_or_none(client, workflow_id)
    if last is not None and get_first_run_id(last) != first_run:
        last = await _find_last_run_in_chain(client, workflow_id, first_run)
    if last is None:
        return OwnerWorkflowStatus(SagaWorkflowState.GONE, "no longer known to Temporal")
    return _to_owner_workflow_status(last)


def get_first_run_id(run: WorkflowExecutionDescription) -> str:
    """Return the ID of the first run in the execution chain."""
    return run.raw_description.workflow_execution_info.first_run_id or run.run_id


async def describe_workflow_or_none(
    client: Client, workflow_id: str, run_id: str | None = None
) -> WorkflowExecutionDescription | None:
    """Describe the given run, by default the latest. Return None if it does not exist."""
    try:
        handle = client.get_workflow_handle(workflow_id, run_id=run_id)
        return await handle.describe(rpc_timeout=_DESCRIBE_TIMEOUT)
    except RPCError as error:
        if error.status in (RPCStatusCode.NOT_FOUND, RPCStatusCode.INVALID_ARGUMENT):
            return None
        raise


async def _find_last_run_in_chain(
    client: Client, workflow_id: str, first_run: str
) -> WorkflowExecutionDescription | None:
    """Find the last run of a closed execution chain whose workflow ID has been reused."""
    quoted = workflow_id.replace("\\", "\\\\").replace("'", "\\'")
    runs = client.list_workflows(f"WorkflowId = '{quoted}'", limit=_MAX_RUNS_SEARCHED)
    async for run in runs:  # newest first
        description = await describe_workflow_or_none(client, workflow_id, run.run_id)
        if description is not None and get_first_run_id(description) == first_run:
            return description
    return await describe_workflow_or_none(client, workflow_id, first_run)


def _to_owner_workflow_status(run: WorkflowExecutionDescription) -> OwnerWorkflowStatus:
    status = run.status or WorkflowExecutionStatus.RUNNING
    state = {
        WorkflowExecutionStatus.RUNNING: SagaWorkflowState.RUNNING,
        WorkflowExecutionStatus.CONTINUED_AS_NEW: SagaWorkflowState.RUNNING,  # the next run is about to start
        WorkflowExecutionStatus.COMPLETED: SagaWorkflowState.COMPLETED,
    }.get(status, SagaWorkflowState.CLOSED)
    failures = max(0, run.raw_description.pending_workflow_task.attempt - 1)
    status_text = status.name.lower().replace("_", " ")
    return OwnerWorkflowStatus(state, status_text, run.task_queue, failures, _describe_failing_activity(run))


_UNRUNNABLE_ALERT_ATTEMPTS = 5
"""Fewer rejected attempts than this can be caused by a rolling upgrade."""

# Matched against the Temporal SDK's error messages.
_UNRUNNABLE_ERROR_FRAGMENTS = ("is not registered on this worker", "Failed decoding arguments")

_FAILURE_ALERT_ATTEMPTS = 100
"""Failures of one activity before operators are alerted. About an hour with most retry policies."""


def _describe_failing_activity(run: WorkflowExecutionDescription) -> str | None:
    for pending in run.raw_description.pending_activities:
        name, failure, failures = pending.activity_type.name, pending.last_failure, pending.attempt - 1
        if failures >= _UNRUNNABLE_ALERT_ATTEMPTS and any(
            fragment in failure.message for fragment in _UNRUNNABLE_ERROR_FRAGMENTS
        ):
            reason = failure.message.partition(", available")[0]
            return f"no worker on its task queue can run the activity {name!r} ({reason})"
        failure_type = failure.application_failure_info.type
        if failures >= _FAILURE_ALERT_ATTEMPTS and failure_type not in _INFRASTRUCTURE_FAILURE_TYPES:
            last_error = truncate_and_escape(failure.message)
            return f"the activity {name!r} has failed {failures} times, the last with: {last_error}"
    return None


_INFRASTRUCTURE_FAILURE_TYPES = frozenset({"LedgerUnavailable", "InFlight", "Overloaded"})
"""Failures caused by Rescind's own infrastructure, which operators learn about in other ways."""
