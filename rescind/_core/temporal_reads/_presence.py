"""Decides whether a task queue has workers. A worker whose slots are all taken does not poll, but is present."""

from datetime import UTC, datetime, timedelta
from typing import Literal, TypeAlias

from temporalio.api.enums.v1 import TaskQueueType
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest, DescribeTaskQueueRequest
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.ledger._routes import RouteCalls
from rescind._core.protocol._keys import get_companion_queue

TaskType: TypeAlias = Literal["workflow", "activity"]

_QUEUE_TYPES = {
    "workflow": TaskQueueType.TASK_QUEUE_TYPE_WORKFLOW,
    "activity": TaskQueueType.TASK_QUEUE_TYPE_ACTIVITY,
}

_RPC_TIMEOUT = timedelta(seconds=8)

_MIN_ROUTE_SECONDS = 5.0
_MAX_ROUTE_SECONDS = 10.0
"""A worker renews its route about every four seconds, and is not live after ten."""


async def has_workers(
    client: Client,
    ledger: RouteCalls | None,
    task_queue: str,
    task_type: TaskType = "activity",
    *,
    within: timedelta | None = None,
    with_companion: bool = True,
) -> bool:
    """Return whether a worker has recently polled a queue, or renewed its route to it in the ledger.

    Args:
        client: A client of the queue's namespace.
        ledger: Without it, only pollers count.
        task_queue: The queue's name.
        task_type: The tasks that the worker must take.
        within: How recent the evidence must be. The default is the length of an idle worker's poll.
        with_companion: Whether a worker of the companion queue counts for activities.
    """
    within = TIMINGS.max_worker_poll_interval if within is None else within
    since = datetime.now(UTC) - within
    queues = [task_queue]
    if task_type == "activity" and with_companion:
        queues.append(get_companion_queue(task_queue))
    for name in queues:
        request = DescribeTaskQueueRequest(
            namespace=client.namespace,
            task_queue=TaskQueue(name=name),
            task_queue_type=_QUEUE_TYPES[task_type],
        )
        try:
            queue = await client.workflow_service.describe_task_queue(
                request, retry=True, timeout=_RPC_TIMEOUT
            )
        except RPCError as error:
            if ledger is None or error.status is not RPCStatusCode.PERMISSION_DENIED:
                raise
            break  # the routes decide
        if any(poller.last_access_time.ToDatetime(UTC) > since for poller in queue.pollers):
            return True
    if ledger is None:
        return False
    described = await client.workflow_service.describe_namespace(
        DescribeNamespaceRequest(namespace=client.namespace), retry=True, timeout=_RPC_TIMEOUT
    )
    seconds = min(max(within.total_seconds(), _MIN_ROUTE_SECONDS), _MAX_ROUTE_SECONDS)
    routes = await ledger.list_live_routes(described.namespace_info.id, seconds)
    if task_type == "workflow":
        return any(route.has_workflows and route.task_queue == task_queue for route in routes)
    versions = filter(None, (route.to_version_route() for route in routes))
    return any(route.polled_queue in queues for route in (*routes, *versions))
