"""Sends each of Rescind's activities to a task queue or to its companion queue, whichever can run it.

Workflow code and the ledger use only the application's queue names. Temporal does not compare task queues on replay, so
the choice adds no command and may differ between workers and deployments.
"""

from __future__ import annotations

import asyncio
import base64
import dataclasses
import hashlib
import time
from collections.abc import Collection, Generator
from contextlib import contextmanager, suppress

from temporalio import worker
from temporalio.api.enums.v1 import TaskQueueType
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import DescribeTaskQueueRequest, DescribeTaskQueueResponse
from temporalio.client import Client
from temporalio.service import RPCError

from rescind.adapters._remote import REMOTE_TOOL_PREFIX
from rescind.adapters._undoable import are_all_undoable_activities
from rescind.protocol._system_workflows import OPERATIONS_QUEUE, OPERATIONS_QUEUES
from rescind.protocol._task_queues import get_companion_queue
from rescind.saga._routing_interceptor import ROUTE_EXTERN_FUNCTION, RoutingInterceptor

_DESCRIBE_WAIT_SECONDS = 0.5
"""Well below the two seconds after which the SDK reports a deadlocked workflow."""

_CACHE_SECONDS = 5.0

_IDENTITY_MARKER = " tools:"
_FILTER_BYTES = 96
_BITS_PER_TOOL = 8

ANY_TOOL = "*"
"""Listed among a worker's tools if it runs at least one tool of the application."""


def can_companion_report_missing(tool: str) -> bool:
    """Return False for an `undoable` activity. Its activity worker may only be restarting."""
    return not tool.startswith("activity.") and (
        tool.startswith(REMOTE_TOOL_PREFIX) or not are_all_undoable_activities([tool])
    )


def _has_tool(tool_filter: int, tool: str) -> bool:
    return tool_filter | _build_tool_filter([tool]) == tool_filter


def _build_tool_filter(tools: Collection[str]) -> int:
    """Return a Bloom filter of the names. With 25 tools, about one other name in 100,000 matches."""
    bits = 0
    for tool in tools:
        digest = hashlib.sha256(tool.encode()).digest()
        for start in range(0, 2 * _BITS_PER_TOOL, 2):
            bits |= 1 << int.from_bytes(digest[start : start + 2]) % (8 * _FILTER_BYTES)
    return bits


def make_companion_identity(identity: str, tools: Collection[str]) -> str:
    """Append the companion's tools to its identity, the only data about a poller that other processes can read."""
    encoded = base64.b64encode(_build_tool_filter(tools).to_bytes(_FILTER_BYTES)).decode()
    return f"{identity[:100]}{_IDENTITY_MARKER}{encoded}"


def _read_tool_filter(identity: str) -> int:
    with suppress(ValueError):
        return int.from_bytes(base64.b64decode(identity.partition(_IDENTITY_MARKER)[2]))
    return 0


async def describe_activity_queue(
    client: Client, task_queue: str, *, stats: bool = False
) -> DescribeTaskQueueResponse:
    """Return a task queue's recent activity pollers, and with `stats` its backlog."""
    request = DescribeTaskQueueRequest(
        namespace=client.namespace,
        task_queue=TaskQueue(name=task_queue),
        task_queue_type=TaskQueueType.TASK_QUEUE_TYPE_ACTIVITY,
        report_stats=stats,
    )
    return await client.workflow_service.describe_task_queue(request, retry=True)


@dataclasses.dataclass(frozen=True)
class ServedQueue:
    """The activities of Rescind that one worker runs for `task_queue`, by polling `polled_queue`."""

    task_queue: str
    polled_queue: str
    tools: frozenset[str]
    activities: frozenset[str]


@dataclasses.dataclass(frozen=True)
class _Pollers:
    """The workers of a task queue and of its companion queue.

    Attributes:
        companions: The tool filter of each companion.
        has_activity_worker: Whether the queue itself has activity pollers.
        has_tools_elsewhere: The companions have none of the application's tools, and an activity worker has the plugin.
        expires: The `time.monotonic()` value after which the server is queried again.
    """

    companions: tuple[int, ...] = ()
    has_activity_worker: bool = True
    has_tools_elsewhere: bool = False
    expires: float = 0


class ActivityRouter(worker.Interceptor):
    """Routes by this plugin's running workers, or else by the pollers that the server reports."""

    def __init__(self) -> None:
        self._served: tuple[ServedQueue, ...] = ()
        self._pollers: dict[str, _Pollers] = {}
        self._connection: tuple[worker.Worker, asyncio.AbstractEventLoop] | None = None

    @contextmanager
    def register(self, served: ServedQueue, running: worker.Worker) -> Generator[None]:
        """Route to a worker for the duration of the block."""
        self._connection = running, asyncio.get_running_loop()
        self._served += (served,)  # replaced, not mutated, because workflow threads read it
        try:
            yield
        finally:
            self._served = tuple(other for other in self._served if other is not served)

    def workflow_interceptor_class(
        self,
        input: worker.WorkflowInterceptorClassInput,  # noqa: A002  (Temporal's own parameter name)
    ) -> type[worker.WorkflowInboundInterceptor]:
        """See base class."""
        input.unsafe_extern_functions[ROUTE_EXTERN_FUNCTION] = self._choose_queue
        return RoutingInterceptor

    def _choose_queue(self, task_queue: str, activity: str, tool: str | None, caller_queue: str) -> str:
        is_recovery = caller_queue in OPERATIONS_QUEUES and task_queue not in OPERATIONS_QUEUES
        if is_recovery and tool is None and self._should_recover_on_activity_worker(task_queue):
            return task_queue
        local = [served for served in self._served if served.task_queue == task_queue]
        for served in sorted(local, key=lambda served: served.polled_queue != task_queue):
            if activity in served.activities and (tool is None or tool in served.tools):
                return served.polled_queue
        is_generic = any(activity in served.activities for served in self._served) and activity.startswith(
            "rescind."
        )
        if tool is None and not is_generic:  # the application's own activity
            return task_queue
        pollers = self._get_pollers(task_queue)
        has_companion = any(tool is None or _has_tool(tools, tool) for tools in pollers.companions)
        if tool and is_generic and not pollers.has_activity_worker and can_companion_report_missing(tool):
            has_companion |= any(_has_tool(tools, ANY_TOOL) for tools in pollers.companions)
        return get_companion_queue(task_queue) if has_companion else task_queue

    def _should_recover_on_activity_worker(self, task_queue: str) -> bool:
        """Return True if only the activity worker has tools, which are needed to undo steps of earlier releases."""
        if any(served.task_queue == task_queue and ANY_TOOL in served.tools for served in self._served):
            return False
        return self._get_pollers(task_queue).has_tools_elsewhere

    def _get_pollers(self, task_queue: str) -> _Pollers:
        """Return the queue's pollers, blocking the workflow's thread briefly if the cached ones are old."""
        now, known = time.monotonic(), self._pollers.get(task_queue, _Pollers())
        if known.expires < now and self._connection:
            running, loop = self._connection
            refresh = asyncio.run_coroutine_threadsafe(self._refresh(running.client, task_queue), loop)
            try:
                refresh.result(_DESCRIBE_WAIT_SECONDS)
            except (TimeoutError, RPCError):  # `move_stranded_activities` corrects a wrong choice
                self._pollers[task_queue] = dataclasses.replace(known, expires=now + _CACHE_SECONDS)
        return self._pollers.get(task_queue, known)

    async def _refresh(self, client: Client, task_queue: str) -> None:
        async def list_identities(queue: str) -> set[str]:
            return {poller.identity for poller in (await describe_activity_queue(client, queue)).pollers}

        found = _Pollers()
        if companions := await list_identities(get_companion_queue(task_queue)):
            workers, system = await asyncio.gather(
                list_identities(task_queue), list_identities(OPERATIONS_QUEUE)
            )
            with_plugin = (workers & system) - {
                identity.partition(_IDENTITY_MARKER)[0] for identity in companions
            }
            filters = tuple(map(_read_tool_filter, companions))
            has_tools = any(_has_tool(tools, ANY_TOOL) for tools in filters)
            found = _Pollers(filters, bool(workers), bool(with_plugin) and not has_tools)
        self._pollers[task_queue] = dataclasses.replace(found, expires=time.monotonic() + _CACHE_SECONDS)
