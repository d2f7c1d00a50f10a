"""Runs the proxy's worker in the background, so that only writes, the history and undos wait for the backend."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any

from temporalio import activity
from temporalio.api.workflowservice.v1 import (
    DescribeNamespaceRequest,
)
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from rescind import Tool
from rescind.mcp._backend import Backend, BackendUnavailableError, describe_startup, open_backend
from rescind.mcp._connection import Connection
from rescind.mcp._records import format_task_queue, format_workflow_prefix
from rescind.mcp._upstream import describe_error
from rescind.mcp._workflows import ChangeWorkflow, InspectWorkflow, UndoWorkflow
from rescind.mcp._write_guard import WriteGuard
from rescind.recovery import Sweeping

_LOG = logging.getLogger(__name__)

_SHUTDOWN_GRACE = timedelta(seconds=20)
"""How long a running step may finish after the client has gone. Many clients kill the proxy sooner."""

_STICKY_TIMEOUT = timedelta(seconds=1)
"""How long a workflow waits for a killed proxy before another one takes over."""


@activity.defn(name="rescind.mcp_keep_polling")
async def _keep_polling() -> None:
    """Never runs. Without an activity of its own, the worker would get a companion queue and no eager activities."""


class Recorder:
    """The worker of one proxy. After a failure, the next call starts it again.

    Attributes:
        task_queue: The task queue of the upstream.
        prefix: The common start of the workflow IDs of its changes.
        activities: The worker's own activities. Add them before the first `await`.
        on_connect: Functions that get each connection before any write uses it. Add them just as early.
    """

    def __init__(self, upstream_id: str, tools: Sequence[Tool[Any, Any]], guard: WriteGuard) -> None:
        self.task_queue = format_task_queue(upstream_id)
        self.prefix = format_workflow_prefix(upstream_id)
        self.activities: list[Callable[..., Any]] = [_keep_polling]
        self.on_connect: list[Callable[[Connection], None]] = []
        self._tools = tools
        self._guard = guard
        self._tasks: set[asyncio.Task[None]] = set()
        self._backend: Backend | None = None
        self._start()

    async def connect(self) -> Connection:
        """Wait until the worker runs.

        Raises:
            BackendUnavailableError: It could not be started.
        """
        if self._stopping.is_set():
            self._start()
        stopping = self._stopping
        connection = await asyncio.shield(self._ready)
        if isinstance(connection, str):
            raise BackendUnavailableError(connection)
        try:
            await connection.backend.ensure_running()
        except BackendUnavailableError:
            stopping.set()
            raise
        return connection

    def describe_wait(self) -> str:
        """Return what `connect` is waiting for."""
        if self._backend is None or self._backend.is_per_user:
            return describe_startup()
        return f"Temporal at {self._backend.address} or the ledger has not responded yet"

    async def close(self) -> None:
        """Stop the worker. Another proxy settles any step that is still running."""
        self._stopping.set()
        for task in () if self._ready.done() else self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=_SHUTDOWN_GRACE.total_seconds())

    def _start(self) -> None:
        self._ready: asyncio.Future[Connection | str] = asyncio.get_running_loop().create_future()
        self._stopping = asyncio.Event()
        task = asyncio.create_task(self._run(self._ready, self._stopping))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _run(self, ready: asyncio.Future[Connection | str], stopping: asyncio.Event) -> None:
        try:
            async with open_backend() as backend:
                self._backend = backend
                # Configured servers may have an application's sweeper, whose schedule this worker would overwrite.
                sweeping = Sweeping() if backend.is_per_user else None
                client = await backend.connect(self._tools, ledger_connections=4, sweeping=sweeping)
                request = DescribeNamespaceRequest(namespace=client.namespace)
                namespace = await client.workflow_service.describe_namespace(request, retry=True)
                async with backend.open_ledger() as ledger:
                    connection = Connection(backend, client, ledger, namespace.namespace_info.id)
                    for notify in self.on_connect:
                        notify(connection)
                    await self._run_worker(connection, ready, stopping)
        except Exception as error:  # noqa: BLE001  (reported to every call that needs the worker)
            _LOG.warning("Writes cannot be recorded: %s", describe_error(error))
            if not ready.done():
                ready.set_result(describe_error(error))
        finally:
            stopping.set()

    async def _run_worker(
        self, connection: Connection, ready: asyncio.Future[Connection | str], stopping: asyncio.Event
    ) -> None:
        with self._guard.serve(connection):
            async with self._create_worker(connection.client) as worker:
                while not worker.is_running:  # noqa: ASYNC110  (the SDK has no event for this)
                    await asyncio.sleep(0.01)
                ready.set_result(connection)
                await stopping.wait()

    def _create_worker(self, client: Client) -> Worker:
        return Worker(
            client,
            task_queue=self.task_queue,
            workflows=[ChangeWorkflow, InspectWorkflow, UndoWorkflow],
            activities=self.activities,
            interceptors=[self._guard],
            workflow_runner=UnsandboxedWorkflowRunner(),  # the sandbox would pass these workflows through
            # Without eager activities, a write passes each poller of the other proxies, for a second each.
            max_concurrent_activity_task_polls=1,
            sticky_queue_schedule_to_start_timeout=_STICKY_TIMEOUT,
            graceful_shutdown_timeout=_SHUTDOWN_GRACE,
        )
