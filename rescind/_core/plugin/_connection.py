"""Lets `worker.client = new_client`, which is how Temporal renews a certificate, reach all that runs beside a worker.

Only the connection is taken from the new client. Like the SDK's worker, Rescind keeps the data converter and the
interceptors with which the worker was created, so a new client without the plugin cannot turn encryption off.

Rescind's activities therefore get their client from `get_client()`, and never from `activity.client()`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Any, TypeAlias, cast

from temporalio.client import Client
from temporalio.service import ServiceClient
from temporalio.worker import Worker

from rescind._core._timings import TIMINGS
from rescind._core.failover._watcher import run_in_background

_LOG = logging.getLogger(__name__)

GetConnection: TypeAlias = Callable[[], ServiceClient]


class SharedConnection:
    """The connection for what a plugin's workers share: the system workers and the startup tasks.

    It is that of the running worker whose client was replaced last, or else of the one that has run longest.
    """

    def __init__(self) -> None:
        self._seen: dict[Worker, ServiceClient] = {}  # the last entry is in use

    @contextmanager
    def include(self, worker: Worker) -> Generator[None]:
        """Consider the worker's connection during the block."""
        self._seen = {worker: worker.client.service_client} | self._seen
        try:
            yield
        finally:
            del self._seen[worker]

    def __call__(self) -> ServiceClient:
        """Return the connection. At least one worker must be included."""
        for worker, seen in list(self._seen.items()):
            if worker.client.service_client is not seen:
                del self._seen[worker]
                self._seen[worker] = worker.client.service_client
        return next(reversed(self._seen.values()))


class _CurrentConnection:
    """Stands in for a service client, and looks it up again for each call."""

    def __init__(self, get_connection: GetConnection) -> None:
        self._get_connection = get_connection

    def __getattr__(self, name: str) -> Any:
        return getattr(self._get_connection(), name)


def follow_connection(worker: Worker, get_connection: GetConnection | None = None) -> Client:
    """Return a client that can be kept, because each call uses the current connection: by default, the worker's."""
    current = _CurrentConnection(get_connection or (lambda: worker.client.service_client))
    return with_connection(get_initial_client(worker), cast("ServiceClient", current))


def get_initial_client(worker: Worker) -> Client:
    """Return the client with which the worker was created. It has the plugin, which `worker.client` may lack."""
    return worker.config().get("client", worker.client)


def with_connection(client: Client, connection: ServiceClient, **overrides: Any) -> Client:
    """Return a copy of the client on another connection. It needs no plugins, because it has their changes."""
    config: dict[str, Any] = {**client.config(active_config=True), **overrides}
    config.update(service_client=connection, plugins=[])
    return Client(**config)


async def run_helper_worker(helper: Worker, get_connection: GetConnection) -> None:
    """Run a companion or a system worker, and move it to each new connection. No hook announces one."""

    async def follow() -> None:
        while True:
            try:
                if (connection := get_connection()) is not helper.client.service_client:
                    helper.client = with_connection(helper.client, connection)
            except Exception:  # noqa: BLE001  (such as for a client on another runtime)
                _LOG.exception(
                    "Rescind's worker on task queue %r cannot use the new client, and keeps the old one. Restart "
                    "this process before the old one's credentials expire.",
                    helper.task_queue,
                )
                await asyncio.sleep(TIMINGS.max_startup_delay_seconds)
            await asyncio.sleep(TIMINGS.client_poll_seconds)

    async with run_in_background(follow()):
        await helper.run()
