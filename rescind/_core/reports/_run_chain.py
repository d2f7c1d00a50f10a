"""Follows the runs of one workflow ID across continue-as-new, workflow retries, cron runs and resets.

An *execution* here is a run together with the runs that continue it as new. A saga can span those runs, whereas a
workflow retry or a cron run begins a new execution, with new sagas.
"""

from collections.abc import AsyncIterator

from temporalio.api.enums.v1 import ContinueAsNewInitiator, EventType
from temporalio.api.history.v1 import HistoryEvent
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode

from rescind._core.temporal_reads._run_history import RunHistory, read_run
from rescind._core.temporal_reads._workflow_status import describe_workflow


async def read_executions(client: Client, workflow_id: str, run_id: str) -> AsyncIterator[list[RunHistory]]:
    """Yield the runs of each execution from `run_id` on, following them as `WorkflowHandle.result` does.

    A run that a reset terminated is skipped in favor of its replacement, whose `reset_run_ids` names it.
    """
    runs: list[RunHistory] = []
    while run_id:
        run = await read_run(client, workflow_id, run_id)
        last = run.last_event
        if last.event_type == EventType.EVENT_TYPE_WORKFLOW_EXECUTION_TERMINATED:
            description = await describe_workflow(client, workflow_id, run_id)
            if replacement := description.raw_description.workflow_extended_info.reset_run_id:
                run_id = replacement
                continue
        runs.append(run)
        run_id = _get_next_run(last)
        if last.event_type != EventType.EVENT_TYPE_WORKFLOW_EXECUTION_CONTINUED_AS_NEW:
            yield runs
            runs = []


async def find_first_attempt(client: Client, workflow_id: str, run_id: str) -> str:
    """Go back over workflow retries while their runs exist, because a failed attempt may have left effects."""
    first = await _fetch_first_event(client, workflow_id, run_id)
    try:
        while is_retry(first):
            previous = get_previous_run(first)
            first = await _fetch_first_event(client, workflow_id, previous)
            run_id = previous  # only after the fetch has shown that this run still exists
    except RPCError as error:
        if error.status is not RPCStatusCode.NOT_FOUND:
            raise
    return run_id


async def fetch_previous_run(client: Client, workflow_id: str, run_id: str) -> str:
    """Return `get_previous_run` for a run whose history has not been read."""
    return get_previous_run(await _fetch_first_event(client, workflow_id, run_id))


def get_previous_run(first: HistoryEvent) -> str:
    """Return the ID of the run that a run continues or retries, or an empty string. A cron run does neither."""
    started = first.workflow_execution_started_event_attributes
    is_cron = started.initiator == ContinueAsNewInitiator.CONTINUE_AS_NEW_INITIATOR_CRON_SCHEDULE
    return "" if is_cron else started.continued_execution_run_id


def is_retry(first: HistoryEvent) -> bool:
    """Return whether the workflow's retry policy started the run that has this first event."""
    initiator = first.workflow_execution_started_event_attributes.initiator
    return initiator == ContinueAsNewInitiator.CONTINUE_AS_NEW_INITIATOR_RETRY


def _get_next_run(last: HistoryEvent) -> str:
    """Return the ID of the run that follows, or an empty string. Several kinds of closing event can name one."""
    attributes = getattr(last, last.WhichOneof("attributes") or "")
    return getattr(attributes, "new_execution_run_id", "")


async def _fetch_first_event(client: Client, workflow_id: str, run_id: str) -> HistoryEvent:
    handle = client.get_workflow_handle(workflow_id, run_id=run_id)
    return await anext(handle.fetch_history_events(page_size=1))
