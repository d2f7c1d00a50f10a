"""Decides from a step's stored origin where and how it is undone, and checks that queue's workers."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from temporalio import activity
from temporalio.api.enums.v1 import TaskQueueType
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import DescribeTaskQueueRequest
from temporalio.client import Client

from rescind.contract._catalogue import AnyTool, Catalogue
from rescind.ledger import OpenEffect, OutstandingEffectRow
from rescind.protocol._origin import parse_origin
from rescind.protocol._payloads import UndoSpec, build_undo_spec
from rescind.protocol._task_queues import get_companion_queue

_MAX_POLL_INTERVAL = timedelta(seconds=75)
"""An idle worker starts a new long poll about once a minute."""


def find_local_tool(catalogue: Catalogue, effect: OutstandingEffectRow | OpenEffect) -> AnyTool | None:
    """Return the step's tool, unless the step ran on another queue, where the same name may mean another system."""
    is_local = effect.origin is None or effect.origin["task_queue"] == activity.info().task_queue
    return catalogue.get(effect.tool) if is_local else None


def choose_undo_spec(catalogue: Catalogue, effect: OutstandingEffectRow | OpenEffect) -> UndoSpec | None:
    """Return how to undo a step on its own queue, or None if it has neither an origin nor a registered tool."""
    tool, origin = find_local_tool(catalogue, effect), parse_origin(effect.origin)
    if tool is not None:
        return build_undo_spec(tool).model_copy(update={"queue": origin and origin.task_queue})
    return origin.undo.model_copy(update={"is_stored": True}) if origin else None


def format_missing_tool(tool: str) -> str:
    """Explain that the current activity's worker lacks a tool."""
    return (
        f"the tool {tool!r} is not registered on this worker; it may have been renamed or removed. Nothing was "
        "changed. Start a worker that has the tool and run `rescind retry`, or undo the step manually"
    )


async def has_activity_workers(client: Client, task_queue: str, since: datetime | None = None) -> bool:
    """Return whether a worker has recently polled a queue or its companion, and has done so after `since`."""
    recent = datetime.now(UTC) - _MAX_POLL_INTERVAL
    for name in (task_queue, get_companion_queue(task_queue)):
        request = DescribeTaskQueueRequest(
            namespace=client.namespace,
            task_queue=TaskQueue(name=name),
            task_queue_type=TaskQueueType.TASK_QUEUE_TYPE_ACTIVITY,
        )
        pollers = (await client.workflow_service.describe_task_queue(request, retry=True)).pollers
        if any(poller.last_access_time.ToDatetime(UTC) > max(recent, since or recent) for poller in pollers):
            return True
    return False
