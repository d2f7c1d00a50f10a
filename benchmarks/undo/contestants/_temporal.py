"""Connects the benchmark to a Temporal workflow."""

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, ClassVar, Self, TypeAlias

from temporalio.client import Client, WorkflowHandle
from temporalio.exceptions import WorkflowAlreadyStartedError
from temporalio.worker import Worker
from temporalio.worker.workflow_sandbox import SandboxedWorkflowRunner, SandboxRestrictions

from benchmarks.undo.contestant import MAX_CONCURRENT_CALLS, Contestant
from benchmarks.undo.steps import Job

Handle: TypeAlias = WorkflowHandle[Any, Any]

_TASK_QUEUE = "tasks"


class TemporalContestant(Contestant[Handle]):
    """Base class for contestants on Temporal.

    Attributes:
        workflows: The workflow classes. The first is started with the `Job`, under the job's name.
        activities: The activities to register.
    """

    workflows: ClassVar[Sequence[type]]
    activities: ClassVar[Sequence[Callable[..., Any]]] = ()

    async def __aenter__(self) -> Self:
        """Connect."""
        self.client = await self.connect_client()
        return self

    async def connect_client(self) -> Client:
        """Connect a Temporal client."""
        return await Client.connect(self.servers.temporal)

    def build_activities(self) -> Sequence[Callable[..., Any]]:
        """Return the worker's activities. Only the worker process calls this."""
        return self.activities

    async def work(self) -> None:
        """Run a worker."""
        activities = self.build_activities()
        restrictions = SandboxRestrictions.default.with_passthrough_modules(
            "benchmarks", type(self).__module__
        )
        async with Worker(
            await self.connect_client(),
            task_queue=_TASK_QUEUE,
            workflows=self.workflows,
            activities=activities,
            workflow_runner=SandboxedWorkflowRunner(restrictions=restrictions),
            activity_executor=ThreadPoolExecutor(MAX_CONCURRENT_CALLS),
            max_concurrent_activities=MAX_CONCURRENT_CALLS,
        ):
            await asyncio.Event().wait()

    async def begin(self, job: Job) -> Handle:
        """Start the workflow as soon as its ID is free."""
        workflow = self.workflows[0].__name__
        while True:
            try:
                started = await self.client.start_workflow(workflow, job, id=job.name, task_queue=_TASK_QUEUE)
            except WorkflowAlreadyStartedError:
                await asyncio.sleep(0.2)
            else:
                return self.client.get_workflow_handle(job.name, run_id=started.result_run_id)

    async def cancel(self, handle: Handle) -> None:
        """Request cancellation, which workflow code can handle."""
        await handle.cancel()

    async def terminate(self, handle: Handle) -> None:
        """Terminate the workflow, which workflow code cannot handle."""
        await handle.terminate(reason="injected by the benchmark")
