"""Moves Rescind's clients, companions and system workers to the new connection after `worker.client = new_client`.

That assignment is how an application renews its Temporal certificate.

Only the connection is taken from the new client. Like the SDK's worker, Rescind keeps the data converter and the
interceptors with which the worker was created, so a new client without the plugin cannot turn encryption off.

Rescind's activities therefore get their client from `get_client()`, and never from `activity.client()`.
"""

import asyncio
import logging
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Any, TypeAlias, cast

from temporalio.client import Client
from temporalio.service import ServiceClient
from temporalio.worker import Worker

from rescind._core._timings import TIMINGS
from rescind._core.worker.runtime._background import run_in_background

_LOG = logging.getLogger(__name__)

GetConnection: TypeAlias = Callable[[], ServiceClient]


class SharedConnection:
    """Chooses the connection for what a plugin's workers share: the system workers and the startup tasks.

    Among the running workers, the one whose client was replaced last supplies it, or else the one that has run longest.
    """

    def __init__(self) -> None:
        # Each running worker's last known connection. The order matters, because the last entry is the one in use.
        self._seen: dict[Worker, ServiceClient] = {}

    @contextmanager
    def include(self, worker: Worker) -> Generator[None]:
        """Consider the worker's connection during the block."""
        self._seen = {worker: worker.client.service_client} | self._seen  # a new worker goes first
        try:
            yield
        finally:
            del self._seen[worker]

    def __call__(self) -> ServiceClient:
        """Return the connection. At least one worker must be included."""
        for worker, seen in list(self._seen.items()):
            if worker.client.service_client is not seen:
                del self._seen[worker]  # so that the entry moves to the end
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
    """Run a companion or a system worker, and move it to each new connection, which no SDK hook announces."""

    async def follow() -> None:
        while True:
            try:
                connection = get_connection()
                if connection is not helper.client.service_client:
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
