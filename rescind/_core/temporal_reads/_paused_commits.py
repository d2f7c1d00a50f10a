"""Recognizes a saga whose workflow has ended while a bug had paused it right after the saga's final commit.

Temporal discards the commands of a failed workflow task, and so the seal. The only trace of the commit is that task's
failure, which `saga/_after_commit.py` gives the type `PAUSED_AFTER_COMMIT`. It names the committed sagas, so that the
workflow's other sagas are undone as usual.

Temporal records only the first of a task's consecutive failures. So the commit leaves no trace if the same task has
already failed before it reached the commit, or has timed out.
"""

from contextlib import suppress

from temporalio.api.enums.v1 import EventType
from temporalio.api.failure.v1 import Failure
from temporalio.client import Client, WorkflowExecutionDescription, WorkflowExecutionStatus
from temporalio.service import RPCError, RPCStatusCode

from rescind._core.encryption._config import get_workflow_converter
from rescind._core.ledger._client import Ledger
from rescind._core.ledger._recovery import Unfinished
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._search import SagaSearch
from rescind._core.protocol._keys import parse_saga_id
from rescind._core.protocol._saga_activities import PAUSED_AFTER_COMMIT
from rescind._core.protocol._states import SagaState
from rescind._core.protocol._step_facts import parse_origin
from rescind._core.temporal_reads._saga_history import read_saga_history
from rescind._core.temporal_reads._workflow_status import (
    OwnerWorkflowStatus,
    describe_workflow_or_none,
    find_next_run_id,
    read_history_backwards,
)

PAUSED_COMMIT_STALL = "paused-after-commit"
"""The kind of the sweeper's finding. The ledger stores it, and so keeps the fact once Temporal has deleted the run."""

_STOPPED_STATUSES = (WorkflowExecutionStatus.TERMINATED, WorkflowExecutionStatus.TIMED_OUT)
"""A run with any other closed status has completed its last workflow task."""


async def has_unrecorded_commit(
    client: Client, ledger: Ledger, saga: Unfinished, owner: OwnerWorkflowStatus
) -> bool:
    """Return whether undoing the saga would remove a final commit that only a failed workflow task shows.

    `owner` must not be running the saga. If the history has scheduled the seal, the result is False for an open saga,
    because the claim of its undo finishes that commit.
    """
    is_undecided = saga.state in (SagaState.OPEN, SagaState.SEALED) and not saga.epoch
    if not is_undecided or not saga.undoable:
        return False
    name = strip_namespace(saga.saga)
    run = await _find_last_run(client, ledger, saga, owner)
    if run is None:
        cases = await SagaSearch(ledger).describe_cases([saga.saga], 0) if saga.is_stalled else []
        return any(stall and stall.kind == PAUSED_COMMIT_STALL for _, stall in cases)
    failure = await _find_pause(client, run) if run.status in _STOPPED_STATUSES else None
    if failure is None or not await _names_saga(client, failure, name):
        return False
    if saga.state is SagaState.SEALED:
        return True
    history = await read_saga_history(client, name, await ledger.outline(saga.saga), None)
    return history.final_seal is None


async def _find_last_run(
    client: Client, ledger: Ledger, saga: Unfinished, owner: OwnerWorkflowStatus
) -> WorkflowExecutionDescription | None:
    """Return the last run that had the saga, or None if Temporal has deleted it.

    After a timeout, the workflow's latest run may be a retry or a cron run, which only a saga with a key allows.
    """
    saga_id = parse_saga_id(strip_namespace(saga.saga))
    if owner.run is None or not saga_id.key or owner.run.run_id == saga_id.first_run_id:
        return owner.run
    outline = await ledger.outline(saga.saga)
    origins = (parse_origin(effect.origin) for effect in reversed(outline.effects if outline else ()))
    run_id = next((each.run_id for each in origins if each and each.workflow_id == saga_id.workflow_id), None)
    run = await describe_workflow_or_none(client, saga_id.workflow_id, run_id or owner.run.run_id)
    while run is not None and _is_continued(run):
        run = await describe_workflow_or_none(client, run.id, await find_next_run_id(client, run))
    return run


def _is_continued(run: WorkflowExecutionDescription) -> bool:
    was_reset = bool(run.raw_description.workflow_extended_info.reset_run_id)
    return was_reset or run.status is WorkflowExecutionStatus.CONTINUED_AS_NEW


async def _find_pause(client: Client, run: WorkflowExecutionDescription) -> Failure | None:
    """Return the newest failure of the type `PAUSED_AFTER_COMMIT` that no completed workflow task has followed."""
    try:
        async for event in read_history_backwards(client, run):
            failure = event.workflow_task_failed_event_attributes.failure
            if failure.application_failure_info.type == PAUSED_AFTER_COMMIT:
                return failure
            if event.event_type == EventType.EVENT_TYPE_WORKFLOW_TASK_COMPLETED:
                break
    except RPCError as error:  # the time-skipping test server cannot read backwards
        if error.status is not RPCStatusCode.UNIMPLEMENTED:
            raise
    return None


async def _names_saga(client: Client, failure: Failure, saga: str) -> bool:
    """Return whether the failure lists the saga. One that cannot be decoded may do so."""
    converter = get_workflow_converter(client, parse_saga_id(saga).workflow_id)
    with suppress(Exception):  # an application's codec may raise anything
        [sagas] = await converter.decode(failure.application_failure_info.details.payloads, [list[str]])
        return saga in sagas
    return True
