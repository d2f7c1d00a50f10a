"""Worker Versioning: which version of a deployment settles or undoes a step, and what the report says about it.

Temporal routes by the version of the calling workflow, and a recovery runs in another workflow than the step did. Each
versioned worker therefore also polls a version queue, which no other version polls and which Temporal treats as
unversioned. Activities choose between it and the step's own queue, so the choice adds no command to a workflow.

If an operator, a parent workflow or the sweeper starts an undo, it goes to the first of these versions that has a
running worker for the step:

1. The version to which the step's workflow is pinned, if any.
2. The deployment's current version.
3. The version that ran the step.

The pinned version includes an override on the run that made the step. If Temporal has deleted that run or denies
describing it, the step's own version takes its place. If no version qualifies, the work goes to the step's task queue.

Pinning the system workflows instead would tie a reconciliation to a version that may be retired, and one saga can have
steps of several versions.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Iterable
from contextvars import ContextVar
from datetime import timedelta
from typing import Any

from temporalio import activity
from temporalio.api.enums.v1 import TaskQueueType
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflow.v1 import WorkflowExecutionVersioningInfo
from temporalio.api.workflowservice.v1 import DescribeTaskQueueRequest
from temporalio.client import Client
from temporalio.common import Priority
from temporalio.service import RPCError, RPCStatusCode
from temporalio.worker import ActivityInboundInterceptor, ExecuteActivityInput, Interceptor, WorkerConfig

from rescind._core._timings import TIMINGS
from rescind._core.ledger._routes import RouteCalls, WorkerRoute
from rescind._core.protocol._keys import get_companion_queue, get_version_queue
from rescind._core.protocol._payloads import ForwardInput
from rescind._core.protocol._step_facts import StepOrigin
from rescind._core.temporal_reads._presence import has_workers
from rescind._core.temporal_reads._workflow_status import (
    describe_workflow,
    format_version,
    get_pinned_version,
)
from rescind._core.worker.runtime._application_calls import WrapperInterceptor
from rescind._core.worker.runtime._attempt import get_client

_NO_ANSWER = (RPCStatusCode.NOT_FOUND, RPCStatusCode.PERMISSION_DENIED)
"""Statuses that a retry does not change, unlike those of an outage. The recorded facts then decide."""

_MAX_CONCURRENT_DESCRIBES = 16
"""A page of steps can come from hundreds of child sagas, and its activity has only seconds."""


_worker_version = ContextVar[str | None]("rescind_worker_version", default=None)
_local_priority = ContextVar[Priority | None]("rescind_local_priority", default=None)


def get_configured_version(config: WorkerConfig) -> str | None:
    """Return a worker's version as `<deployment>.<build ID>`, or None if it does not use Worker Versioning."""
    deployment = config.get("deployment_config")
    if deployment is None or not deployment.use_worker_versioning:
        return None
    return deployment.version.to_canonical_string()


class VersionInterceptor(Interceptor):
    """Gives a worker's activities the routing facts that `activity.info()` lacks."""

    def __init__(self, config: WorkerConfig) -> None:
        self._version = get_configured_version(config)

    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002  (Temporal's own parameter name)
        """Wrap the next activity interceptor."""
        return _VersionInbound(next, self._version)


class _VersionInbound(WrapperInterceptor):
    def __init__(self, inbound: ActivityInboundInterceptor, version: str | None) -> None:
        super().__init__(inbound)
        # This runs in the activity's task, even if an interceptor skips the others.
        _worker_version.set(version)

    async def intercept(self, call: ExecuteActivityInput) -> Any:
        if call.args and isinstance(params := call.args[0], ForwardInput):
            _local_priority.set(params.priority)
        return await self.proceed(call)


def get_worker_version() -> str | None:
    """Return the version of the worker that runs the current activity, if it has one."""
    return _worker_version.get()


def get_step_priority() -> Priority | None:
    """Return the current forward activity's priority, including what it inherited from its workflow."""
    priority = _local_priority.get() or activity.info().priority
    return None if priority == Priority.default else priority


def add_version_note(text: str | None, origin: StepOrigin | None) -> str | None:
    """Append both versions to a message about a step, if this worker's is not the one that ran the step."""
    recorded = origin.deployment_version if origin else None
    own = get_worker_version()
    if recorded == own:
        return text
    step = f"the step ran on version {recorded}" if recorded else "the step has no recorded version"
    worker = f"version {own}" if own else "an unversioned worker"
    note = f"{step}, and its undo went to {worker}"
    return f"{text}; {note}" if text else note


async def can_reach_workers(
    client: Client, queue: str, routes: Iterable[WorkerRoute], *, if_unknown: bool = True
) -> bool:
    """Return whether Temporal gives an unpinned workflow's activities on a queue to any of these workers."""
    request = DescribeTaskQueueRequest(
        namespace=client.namespace,
        task_queue=TaskQueue(name=queue),
        task_queue_type=TaskQueueType.TASK_QUEUE_TYPE_ACTIVITY,
    )
    try:
        described = await client.workflow_service.describe_task_queue(
            request, retry=True, timeout=TIMINGS.workflow_describe_timeout
        )
    except RPCError as error:
        if error.status not in _NO_ANSWER:
            raise
        return if_unknown
    current = format_version(described.versioning_info.current_deployment_version)
    return any(route.polled_queue == queue and route.deployment_version == current for route in routes)


async def lacks_current_version(
    client: Client, ledger: RouteCalls, namespace_id: str, task_queue: str | None
) -> bool:
    """Return whether a task queue has versioned workers, but none that an unpinned workflow can reach."""
    live = await ledger.list_live_routes(namespace_id, TIMINGS.worker_wait.total_seconds())
    routes = [route for route in live if route.task_queue == task_queue]
    if not any(route.deployment_version for route in routes):
        return False
    queues = {route.polled_queue for route in routes}
    reachable = [await can_reach_workers(client, queue, routes) for queue in queues]
    return not any(reachable)


class UndoQueues:
    """Chooses the task queues of one activity's steps. It fetches each fact once, even for concurrent calls.

    A worker counts as live if it was seen `within` that time. The default allows for a restart; if the worker stays
    away, the workflow has the queue chosen again.
    """

    def __init__(self, ledger: RouteCalls, namespace_id: str, within: timedelta | None = None) -> None:
        self._ledger = ledger
        self._namespace_id = namespace_id
        self._within = within
        self._facts: dict[Hashable, asyncio.Future[Any]] = {}
        self._slots = asyncio.Semaphore(_MAX_CONCURRENT_DESCRIBES)

    async def choose(self, origin: StepOrigin, tool: str) -> str:
        """Return the queue of the first version that has the tool: the pinned, the current or the step's own."""
        queue = origin.task_queue
        own = origin.deployment_version
        if not (own or get_worker_version()):
            return queue
        # Temporal already sends a run's activities to its own version.
        if origin.run_id == activity.info().workflow_run_id:
            return queue

        async def has_tool(version: str) -> bool:
            return await self._fetch_once(self._has_live_tool, version, queue, tool)

        pinned = await self._find_pinned_version(origin)
        if pinned and await has_tool(pinned):
            return get_version_queue(queue, pinned)
        if current := await self._fetch_once(self._find_current_route, queue, tool):
            # The step's queue follows deployments between retries, but leads a pinned caller to its own version.
            version = current.deployment_version
            if version and await self._may_caller_be_pinned():
                return get_version_queue(queue, version)
            return queue
        if own and await has_tool(own):
            return get_version_queue(queue, own)
        return queue

    async def _fetch_once[FactT](self, fetch: Callable[..., Awaitable[FactT]], *args: str) -> FactT:
        """Call a method once for these arguments. Its name is part of the key, so `fetch` must not be a lambda."""
        key = (fetch.__name__, *args)
        if key not in self._facts:
            self._facts[key] = asyncio.ensure_future(fetch(*args))
        fact: FactT = await self._facts[key]
        return fact

    async def _find_pinned_version(self, origin: StepOrigin) -> str | None:
        """Return the version to which the step's run is pinned or, if Temporal cannot tell, the step's own version."""
        info = await self._fetch_once(self._describe_run, origin.workflow_id, origin.run_id)
        if info is None:
            return origin.deployment_version
        # A quick step can precede the end of the first workflow task, which is what sets the behavior.
        is_quick_step = origin.scheduled_at is None
        if is_quick_step and not (info.behavior or info.HasField("versioning_override")):
            return origin.deployment_version
        return get_pinned_version(info)

    async def _describe_run(self, workflow_id: str, run_id: str) -> WorkflowExecutionVersioningInfo | None:
        try:
            async with self._slots:
                run = await describe_workflow(get_client(), workflow_id, run_id)
        except RPCError as error:
            if error.status not in _NO_ANSWER:
                raise
            return None
        return run.raw_info.versioning_info

    async def _may_caller_be_pinned(self) -> bool:
        caller = activity.info()
        info = await self._fetch_once(
            self._describe_run, caller.workflow_id or "", caller.workflow_run_id or ""
        )
        return info is None or get_pinned_version(info) is not None

    async def _find_current_route(self, task_queue: str, tool: str) -> WorkerRoute | None:
        """Return the route to a live worker of the current version that has the tool on this task queue."""
        # A pinned caller must name the version, so it cannot leave an unknown one to Temporal.
        if_unknown = not await self._may_caller_be_pinned()
        for route in await self._list_tool_routes(task_queue, tool):
            if await can_reach_workers(get_client(), route.polled_queue, [route], if_unknown=if_unknown):
                return route
        return None

    async def _has_live_tool(self, version: str, task_queue: str, tool: str) -> bool:
        """Return whether a version has a live worker with the tool on this task queue."""
        if any(
            route.deployment_version == version for route in await self._list_tool_routes(task_queue, tool)
        ):
            return True
        # Just after an outage of the ledger, a worker polls but has no route yet. It may have the tool.
        routes = filter(None, map(WorkerRoute.to_version_route, await self._fetch_once(self._list_routes)))
        queue = get_version_queue(task_queue, version)
        for name in {queue, get_companion_queue(queue)} - {route.polled_queue for route in routes}:
            if await has_workers(get_client(), self._ledger, name, within=self._within, with_companion=False):
                return True
        return False

    async def _list_tool_routes(self, task_queue: str, tool: str) -> list[WorkerRoute]:
        routes = await self._fetch_once(self._list_routes)
        return [route for route in routes if route.task_queue == task_queue and tool in route.tools]

    async def _list_routes(self) -> list[WorkerRoute]:
        seconds = (self._within or TIMINGS.worker_wait).total_seconds()
        return await self._ledger.list_live_routes(self._namespace_id, seconds)
