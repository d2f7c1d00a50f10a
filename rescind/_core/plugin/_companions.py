"""Companions: activity-only workers that start and stop together with one of the application's workers.

A worker can have two. One polls the companion queue, if the worker takes no activity tasks from its own queue. The
other polls the queue of the worker's version, if it uses Worker Versioning. `_routing.py` sends activities to them.
"""

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

from temporalio.common import VersioningBehavior
from temporalio.worker import Worker

from rescind._core.ledger._routes import WorkerRoute
from rescind._core.plugin._connection import get_initial_client, run_helper_worker, with_connection
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUES
from rescind._core.worker.runtime._interceptors import OuterInterceptor
from rescind._temporal_compat import create_worker_task


def add_version_worker(
    worker: Worker,
    route: WorkerRoute,
    activities: Sequence[Callable[..., Any]],
    run: Callable[[Worker], Awaitable[None]],
) -> Callable[[Worker], Awaitable[None]]:
    """Return `run`, extended by a worker on the version's queue if `worker` uses Worker Versioning."""
    deployment = worker.config(active_config=True).get("deployment_config")
    version_route = route.to_version_route()
    if deployment is None or version_route is None or route.task_queue in OPERATIONS_QUEUES:
        return run
    # As a member of the deployment, the queue would get tasks only while its version is the current one.
    unversioned = dataclasses.replace(
        deployment, use_worker_versioning=False, default_versioning_behavior=VersioningBehavior.UNSPECIFIED
    )
    companion = create_companion(
        worker, route, activities, task_queue=version_route.polled_queue, deployment_config=unversioned
    )
    return partial(run_with_companion, companion=companion, run=run)


def create_companion(
    worker: Worker, route: WorkerRoute, activities: Sequence[Callable[..., Any]], **overrides: Any
) -> Worker:
    """Return an activity-only worker with the settings and interceptors of `worker`.

    It has no plugins, because the active configuration of `worker` already includes their changes.
    """
    client = get_initial_client(worker)
    # Activities see the application's task queue, so that no step's origin depends on the layout.
    interceptors = [
        OuterInterceptor(item.headers, task_queue=route.task_queue)
        if isinstance(item, OuterInterceptor)
        else item
        for item in client.config(active_config=True)["interceptors"]
    ]
    config: dict[str, Any] = {
        **worker.config(active_config=True),
        "client": with_connection(client, worker.client.service_client, interceptors=interceptors),
        "task_queue": route.polled_queue,
        "activities": activities,
        "no_remote_activities": False,
        "workflows": [],
        "nexus_service_handlers": [],
        "plugins": [],
        **overrides,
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
            await run_helper_worker(companion, lambda: worker.client.service_client)
        except Exception:
            await shut_down_worker()
            raise

    # The caller of `shutdown` expects that running steps have finished when it returns.
    worker.shutdown = shut_down_both  # type: ignore[method-assign]  # plugins have no shutdown hook
    running = create_worker_task(companion, run_companion())
    try:
        await run(worker)
    finally:
        await companion.shutdown()
        await running
