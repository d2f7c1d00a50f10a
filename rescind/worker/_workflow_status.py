"""What Temporal says of the workflow that had a saga."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum

from temporalio.client import Client, WorkflowExecutionDescription, WorkflowExecutionStatus
from temporalio.service import RPCError, RPCStatusCode

from rescind.contract._errors import fit

_LIMIT = timedelta(seconds=5)


_RUNS = 50
"""Runs of one workflow id that are looked through for those of a saga, when another saga has the id by now."""


class OwnerState(StrEnum):
    """What became of a saga's workflow; CLOSED is any way but COMPLETED, GONE is one that Temporal does not know."""

    RUNNING = "running"
    COMPLETED = "completed"
    CLOSED = "closed"
    GONE = "gone"


@dataclass(frozen=True, slots=True)
class Owner:
    """A saga's workflow.

    Attributes:
        fate: What became of it.
        words: How Temporal calls that.
        task_queue: Where its workers poll; None if it is gone.
        stalled: How often its present workflow task has failed: a bug, which undoes nothing.
        held_up: What keeps it from going on, in words: an activity that no worker of its task queue can run, or that
            has failed again and again.
    """

    fate: OwnerState
    words: str
    task_queue: str | None = None
    stalled: int = 0
    held_up: str | None = None


async def owner_of(client: Client, saga: str) -> Owner:
    """Ask Temporal for the last run of a saga's workflow, be it reset or continued as new.

    Args:
        client: A client of the saga's namespace.
        saga: Workflow id and first run id, joined by '/'.

    Raises:
        temporalio.service.RPCError: The server does not answer.
    """
    workflow_id, _, first_run = saga.rpartition("/")
    last = await described(client, workflow_id)
    if last is not None and first_run_of(last) != first_run:
        last = await _last_of(client, workflow_id, first_run)
    if last is None:
        return Owner(OwnerState.GONE, "not known to Temporal any more")
    return _owner(last)


def first_run_of(run: WorkflowExecutionDescription) -> str:
    """The id of the first run in the chain of a run."""
    return run.raw_description.workflow_execution_info.first_run_id or run.run_id


async def described(
    client: Client, workflow_id: str, run_id: str | None = None
) -> WorkflowExecutionDescription | None:
    """A workflow's last run, or the one of this id; None if there is none."""
    try:
        return await client.get_workflow_handle(workflow_id, run_id=run_id).describe(rpc_timeout=_LIMIT)
    except RPCError as error:
        if error.status in (RPCStatusCode.NOT_FOUND, RPCStatusCode.INVALID_ARGUMENT):
            return None
        raise


async def _last_of(client: Client, workflow_id: str, first_run: str) -> WorkflowExecutionDescription | None:
    """The last run of a chain, where the workflow's id belongs to a later chain: its runs are all closed."""
    quoted = workflow_id.replace("\\", "\\\\").replace("'", "\\'")
    found = client.list_workflows(f"WorkflowId = '{quoted}'", limit=_RUNS)
    async for run in found:  # newest first
        one = await described(client, workflow_id, run.run_id)
        if one is not None and first_run_of(one) == first_run:
            return one
    return await described(client, workflow_id, first_run)


def _owner(run: WorkflowExecutionDescription) -> Owner:
    status = run.status or WorkflowExecutionStatus.RUNNING
    fate = {
        WorkflowExecutionStatus.RUNNING: OwnerState.RUNNING,
        WorkflowExecutionStatus.CONTINUED_AS_NEW: OwnerState.RUNNING,  # its next run is there in a moment
        WorkflowExecutionStatus.COMPLETED: OwnerState.COMPLETED,
    }.get(status, OwnerState.CLOSED)
    failures = max(0, run.raw_description.pending_workflow_task.attempt - 1)
    words = status.name.lower().replace("_", " ")
    return Owner(fate, words, run.task_queue, failures, _held_up(run))


_REFUSED = 5
"""Attempts that workers refuse before they begin, until that is more than an upgrade."""


_UNTAKEN = ("is not registered on this worker", "Failed decoding arguments")


_MANY = 100
"""Failures of an activity that is tried for ever, until people are told: with most policies that takes an hour."""


def _held_up(run: WorkflowExecutionDescription) -> str | None:
    for each in run.raw_description.pending_activities:
        name, why, failures = each.activity_type.name, each.last_failure, each.attempt - 1
        if failures >= _REFUSED and any(words in why.message for words in _UNTAKEN):
            reason = why.message.partition(", available")[0]
            return f"no worker of its task queue can run the activity {name!r} ({reason})"
        if failures >= _MANY and why.application_failure_info.type not in _OF_OURS:
            return f"the activity {name!r} has failed {failures} times, the last with: {fit(why.message)}"
    return None


_OF_OURS = frozenset({"LedgerUnavailable", "InFlight", "Overloaded"})
"""Failures that pass with what is wrong here, of which people hear otherwise."""
