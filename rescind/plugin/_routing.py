"""Sends each of Rescind's activities to a task queue or to its companion queue, whichever can run it.

A worker that polls for no activities runs Rescind's on a companion queue. Workers record in the ledger which of the two
queues they poll and for which tools, and each process refreshes a copy of these routes in the background. A workflow
interceptor looks the queue up in that copy, so workflow code and stored steps know only the application's queue names.
Temporal does not compare task queues on replay, so the choice adds no command and the layout may change.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncGenerator, Iterable
from contextlib import asynccontextmanager
from typing import NoReturn

from temporalio import worker

from rescind.adapters._remote import REMOTE_TOOL_PREFIX
from rescind.adapters._undoable import are_all_undoable_activities
from rescind.ledger import LedgerError, LedgerUnavailable
from rescind.ledger._routes import WorkerRoute
from rescind.recovery._failover import run_in_background
from rescind.saga._routing_interceptor import (
    ROUTE_EXTERN_FUNCTION,
    UNREGISTERED_TOOLS_EXTERN_FUNCTION,
    RoutingInterceptor,
)
from rescind.worker._runtime import WorkerRuntime

_LOG = logging.getLogger(__name__)

_REFRESH_SECONDS = 2.0


class ActivityRouter(worker.Interceptor):
    """The routes that one process knows. Workflow threads read its collections, so they are replaced, never mutated."""

    def __init__(self, runtime: WorkerRuntime) -> None:
        self._runtime = runtime
        self._local: tuple[WorkerRoute, ...] = ()
        self._recorded: list[WorkerRoute] = []
        self._internal_activities = frozenset[str]()
        self._next_refresh = 0.0

    @asynccontextmanager
    async def register(self, route: WorkerRoute, internal_activities: Iterable[str]) -> AsyncGenerator[None]:
        """Publish a worker's route during the block. `internal_activities` are those that every worker has."""
        self._internal_activities = frozenset(internal_activities)
        self._local = tuple(sorted([*self._local, route], key=lambda local: local.is_companion))
        try:
            await self._refresh()
            async with run_in_background(self._keep_refreshing()):
                yield
        finally:
            self._local = tuple(other for other in self._local if other is not route)

    def workflow_interceptor_class(
        self,
        input: worker.WorkflowInterceptorClassInput,  # noqa: A002  (Temporal's own parameter name)
    ) -> type[worker.WorkflowInboundInterceptor]:
        """See base class."""
        input.unsafe_extern_functions[ROUTE_EXTERN_FUNCTION] = self._choose_queue
        input.unsafe_extern_functions[UNREGISTERED_TOOLS_EXTERN_FUNCTION] = self._find_unregistered_tools
        return RoutingInterceptor

    def list_routes(self, task_queue: str, tool: str | None = None) -> list[WorkerRoute]:
        """Return the routes to a task queue's workers, or to those with a tool. This process's come first."""
        return [
            route
            for route in (*self._local, *self._recorded)
            if route.task_queue == task_queue and (tool is None or tool in route.tools)
        ]

    def _find_unregistered_tools(self, task_queue: str, tools: Iterable[str]) -> dict[str, bool]:
        """Return the tools that no worker of a queue has, each with whether a running worker should have it."""
        routes = self.list_routes(task_queue)
        absent = (tool for tool in tools if not any(tool in route.tools for route in routes))
        return {
            tool: any(route.is_live and can_report_missing(route, tool) for route in routes)
            for tool in absent
        }

    def _choose_queue(self, task_queue: str, activity: str, tool: str | None, caller_queue: str) -> str:
        is_internal = activity in self._internal_activities
        if tool is None and not is_internal:  # the application's own activity
            return task_queue
        routes = self.list_routes(task_queue, tool)
        if is_internal and caller_queue != task_queue:
            if tool is None:  # only a worker with its tool knows how to undo a step of an earlier release
                routes.sort(key=lambda route: (not route.is_live, -len(route.tools)))
            elif not routes:
                routes = [route for route in self.list_routes(task_queue) if can_report_missing(route, tool)]
        return routes[0].polled_queue if routes else task_queue

    async def _keep_refreshing(self) -> NoReturn:
        while True:
            await asyncio.sleep(self._next_refresh - time.monotonic())
            if time.monotonic() >= self._next_refresh:  # otherwise another worker of this process was first
                await self._refresh()

    async def _refresh(self) -> None:
        self._next_refresh, runtime = time.monotonic() + _REFRESH_SECONDS, self._runtime
        try:
            self._recorded = await runtime.ledger.exchange_routes(runtime.namespace_id, self._local)
        except LedgerError as error:
            level = logging.DEBUG if isinstance(error, LedgerUnavailable) else logging.WARNING
            _LOG.log(level, "Could not refresh the workers' routes; the previous ones stay in use: %s", error)


def can_report_missing(route: WorkerRoute, tool: str) -> bool:
    """Return whether a worker would have the tool if it still existed. No companion has an `undoable` activity."""
    is_undoable = tool.startswith("activity.") or (
        not tool.startswith(REMOTE_TOOL_PREFIX) and are_all_undoable_activities([tool])
    )
    return not route.is_companion or (route.has_application_tools and not is_undoable)
