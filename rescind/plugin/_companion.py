"""The companion worker, which runs Rescind's activities for a worker that polls for none."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from temporalio.client import Client
from temporalio.client import Interceptor as ClientInterceptor
from temporalio.worker import ActivityInboundInterceptor, ActivityOutboundInterceptor, Interceptor, Worker

from rescind.ledger._routes import WorkerRoute
from rescind.worker._foreign_calls import ReplacedInfoInterceptor


def create_companion(worker: Worker, route: WorkerRoute, activities: Sequence[Callable[..., Any]]) -> Worker:
    """Return an activity-only worker with the settings and interceptors of `worker`."""
    client_config = worker.client.config(active_config=True)
    client_config["plugins"] = []  # the active configurations already include the plugins' changes
    client_config["interceptors"] = [_QueueNameInterceptor(route.task_queue), *client_config["interceptors"]]
    config: dict[str, Any] = {
        **worker.config(active_config=True),
        "client": Client(**client_config),
        "task_queue": route.polled_queue,
        "activities": activities,
        "no_remote_activities": False,
        "workflows": [],
        "nexus_service_handlers": [],
        "plugins": [],
    }
    return Worker(**config)


async def run_with_companion(
    worker: Worker, companion: Worker, run: Callable[[Worker], Awaitable[None]]
) -> None:
    """Run two workers as one: they shut down together, and a fatal error in either is raised."""
    shut_down_worker = worker.shutdown

    async def shut_down_both() -> None:
        await asyncio.gather(shut_down_worker(), companion.shutdown())

    async def run_companion() -> None:
        try:
            await companion.run()
        except Exception:
            await shut_down_worker()
            raise

    # The caller of `shutdown` expects that running steps have finished when it returns.
    worker.shutdown = shut_down_both  # type: ignore[method-assign]  # plugins have no shutdown hook
    running = asyncio.create_task(run_companion())
    try:
        await run(worker)
    finally:
        stopping = asyncio.create_task(companion.shutdown())
        running.add_done_callback(lambda _: stopping.cancel())
        await asyncio.shield(running)


class _QueueNameInterceptor(ClientInterceptor, Interceptor):
    """Shows activities the application's task queue, so that no step's origin depends on the layout."""

    def __init__(self, task_queue: str) -> None:
        self._task_queue = task_queue

    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002  (Temporal's own parameter name)
        return _QueueNameInbound(next, self._task_queue)


class _QueueNameInbound(ActivityInboundInterceptor):
    def __init__(self, inbound: ActivityInboundInterceptor, task_queue: str) -> None:
        super().__init__(inbound)
        self._task_queue = task_queue

    def init(self, outbound: ActivityOutboundInterceptor) -> None:
        super().init(ReplacedInfoInterceptor(outbound, task_queue=self._task_queue))
