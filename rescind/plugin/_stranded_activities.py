"""Moves Rescind's waiting activities between a task queue and its companion queue.

An activity waits on the wrong one if an earlier release scheduled it, if no worker was running at the time, or if the
worker has since gained or lost activities of its own. Polling the application's queue instead would take its tasks too.
"""

from __future__ import annotations

import asyncio
import json
import logging
import time
from contextlib import suppress
from typing import NoReturn

from temporalio.api.activity.v1 import ActivityOptions
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.enums.v1 import PendingActivityState
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import DescribeWorkflowExecutionRequest, UpdateActivityOptionsRequest
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode
from temporalio.worker import Worker

from rescind.plugin._routing import (
    ANY_TOOL,
    ServedQueue,
    can_companion_report_missing,
    describe_activity_queue,
)
from rescind.protocol._system_workflows import OPERATIONS_QUEUES
from rescind.protocol._task_queues import get_companion_queue
from rescind.saga._routing_interceptor import LEDGER_ONLY_ACTIVITIES

_LOG = logging.getLogger(__name__)

_MIN_INTERVAL_SECONDS = 1.0
_MAX_INTERVAL_SECONDS = 15.0

_FULL_SCAN_SECONDS = 30.0
"""A worker without the plugin fails the activities instead of leaving a backlog, so companions also scan regularly."""

_IDLE_FACTOR = 20
"""After a scan that moved nothing, wait this many times its duration. This bounds the load on the server."""


async def move_stranded_activities(worker: Worker, served: ServedQueue) -> NoReturn:
    """Watch the queue that this worker does not poll, and fetch the activities that it can run."""
    is_companion = served.polled_queue != served.task_queue
    source = served.task_queue if is_companion else get_companion_queue(served.task_queue)
    interval, scanned_at = _MIN_INTERVAL_SECONDS, time.monotonic()
    while True:
        await asyncio.sleep(interval)
        interval, started = min(1.5 * interval, _MAX_INTERVAL_SECONDS), time.monotonic()
        try:
            stats = (await describe_activity_queue(worker.client, source, stats=True)).stats
            if stats.approximate_backlog_count:
                workflow_queues = [*OPERATIONS_QUEUES, served.task_queue]
            elif is_companion and started - scanned_at > _FULL_SCAN_SECONDS:
                workflow_queues = [*OPERATIONS_QUEUES]
            else:
                continue
            moved = await _scan_workflows(worker.client, workflow_queues, source, served)
        except RPCError as error:
            _LOG.debug("Could not check task queue %r for waiting activities: %s", source, error.message)
            continue
        scanned_at = time.monotonic()
        interval = _MIN_INTERVAL_SECONDS if moved else max(interval, _IDLE_FACTOR * (scanned_at - started))


async def _scan_workflows(
    client: Client, workflow_queues: list[str], source: str, served: ServedQueue
) -> int:
    names = ", ".join(json.dumps(name, ensure_ascii=False) for name in workflow_queues)
    moved = 0
    async for listed in client.list_workflows(f'ExecutionStatus = "Running" AND TaskQueue IN ({names})'):
        execution = WorkflowExecution(workflow_id=listed.id, run_id=listed.run_id)
        try:
            moved += await _move_activities(client, execution, source, served)
        except RPCError as error:
            if error.status is RPCStatusCode.NOT_FOUND:  # finished since it was listed
                continue
            _LOG.error(
                "Could not move the activities of workflow %r from task queue %r to this worker: %s. They keep "
                "waiting. Allow this worker to update activity options, or run Worker(client, task_queue=%r) with the "
                "plugin until they have finished.",
                *(listed.id, source, error.message, source),
            )
            break
    return moved


async def _move_activities(
    client: Client, execution: WorkflowExecution, source: str, served: ServedQueue
) -> int:
    service = client.workflow_service
    describe = DescribeWorkflowExecutionRequest(namespace=client.namespace, execution=execution)
    stranded = [
        pending.activity_id
        for pending in (await service.describe_workflow_execution(describe, retry=True)).pending_activities
        if pending.state == PendingActivityState.PENDING_ACTIVITY_STATE_SCHEDULED
        and pending.activity_options.task_queue.name == source
        and pending.activity_type.name in served.activities
    ]
    if stranded and source == served.task_queue:
        foreign = await _find_activities_of_other_tools(client, execution, stranded, served)
        stranded = [activity_id for activity_id in stranded if activity_id not in foreign]
    for activity_id in stranded:
        update = UpdateActivityOptionsRequest(
            namespace=client.namespace,
            execution=execution,
            identity=client.identity,
            id=activity_id,
            activity_options=ActivityOptions(task_queue=TaskQueue(name=served.polled_queue)),
        )
        update.update_mask.paths.append("task_queue.name")
        await service.update_activity_options(update, retry=True)
    return len(stranded)


async def _find_activities_of_other_tools(
    client: Client, execution: WorkflowExecution, activity_ids: list[str], served: ServedQueue
) -> set[str]:
    """Return the generic activities, such as `rescind.settle`, that need a tool of the queue's activity worker."""
    events = client.get_workflow_handle(execution.workflow_id, run_id=execution.run_id).fetch_history_events()
    attributes = (event.activity_task_scheduled_event_attributes async for event in events)
    latest = {item.activity_id: item async for item in attributes if item.activity_id in activity_ids}
    foreign = set[str]()
    for activity_id, scheduled in latest.items():
        tool: str | None = None
        with suppress(Exception):  # the codec may need a context, and not every input is an object
            tool = (await client.data_converter.decode(scheduled.input.payloads))[0].get("tool")
        if not tool or tool in served.tools or scheduled.activity_type.name in LEDGER_ONLY_ACTIVITIES:
            continue
        if not (ANY_TOOL in served.tools and can_companion_report_missing(tool)):
            foreign.add(activity_id)
    return foreign
