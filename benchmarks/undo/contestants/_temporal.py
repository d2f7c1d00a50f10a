"""Client and worker code shared by the Temporal contestants."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, ClassVar, Self

from temporalio.client import Client, WorkflowHandle
from temporalio.worker import Worker

from benchmarks.undo.contestant import MAX_CONCURRENT_CALLS, Contestant
from benchmarks.undo.steps import Step


class TemporalContestant(Contestant):
    """Base class for contestants on Temporal.

    Attributes:
        workflow: The workflow class, which takes the list of steps.
        activities: The activities to register.
    """

    workflow: ClassVar[type]
    activities: ClassVar[Sequence[Callable[..., Any]]] = ()

    async def __aenter__(self) -> Self:
        """Connect."""
        self.client = await self.connect_client()
        return self

    async def connect_client(self) -> Client:
        """Connect a Temporal client."""
        return await Client.connect(self.servers.temporal)

    async def work(self) -> None:
        """Run a worker."""
        async with Worker(
            await self.connect_client(),
            task_queue=type(self).__module__,
            workflows=[self.workflow],
            activities=self.activities,
            activity_executor=ThreadPoolExecutor(MAX_CONCURRENT_CALLS),
            max_concurrent_activities=MAX_CONCURRENT_CALLS,
        ):
            await asyncio.Event().wait()

    def get_handle(self, name: str) -> WorkflowHandle[Any, Any]:
        """Return the handle of a task's workflow."""
        return self.client.get_workflow_handle(name)

    async def begin(self, name: str, steps: list[Step]) -> None:
        """Start the workflow."""
        queue = type(self).__module__
        await self.client.start_workflow(self.workflow.__name__, steps, id=name, task_queue=queue)

    async def cancel(self, name: str) -> None:
        """Request cancellation, which workflow code can handle."""
        await self.get_handle(name).cancel()

    async def terminate(self, name: str) -> None:
        """Terminate the workflow, which workflow code cannot handle."""
        await self.get_handle(name).terminate("injected by the benchmark")
