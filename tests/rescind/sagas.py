"""Starts test workflows and inspects their outcomes and ledger records."""

import asyncio
import uuid
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

import pytest
from pydantic import BaseModel
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest, ResetWorkflowExecutionRequest
from temporalio.client import Client, WorkflowExecutionStatus, WorkflowFailureError, WorkflowHandle
from temporalio.exceptions import ApplicationError, CancelledError

from rescind import SagaReport
from rescind._core.ledger._views import SagaView
from rescind.ledger import Ledger
from tests.rescind.toy_world import World

Handle = WorkflowHandle[Any, Any]


@dataclass
class Sagas:
    """A test's handle for running and inspecting sagas."""

    client: Client
    ledger: Ledger
    task_queue: str

    async def start(self, workflow: Any, plan: BaseModel, **options: Any) -> Handle:
        """Start a workflow with a unique ID."""
        options = {"id": f"toy-{uuid.uuid4()}", "task_queue": self.task_queue} | options
        return await self.client.start_workflow(workflow, plan, **options)

    def child(self, handle: Handle) -> Handle:
        """The workflow of a saga's first child."""
        return self.client.get_workflow_handle(f"{handle.id}/MakePart#1")

    async def failure(self, handle: Handle) -> ApplicationError:
        """Wait for a workflow to fail, and return the failure."""
        with pytest.raises(WorkflowFailureError) as failed:
            await handle.result()
        assert isinstance(failed.value.cause, ApplicationError), failed.value.cause
        return failed.value.cause

    async def report(self, handle: Handle) -> SagaReport:
        """Wait for a workflow to fail, and return the report in the failure."""
        return SagaReport.model_validate((await self.failure(handle)).details[0])

    async def cancelled(self, handle: Handle) -> None:
        """Wait for a workflow to close as CANCELED."""
        with pytest.raises(WorkflowFailureError) as failed:
            await handle.result()
        assert isinstance(failed.value.cause, CancelledError), failed.value.cause
        assert await self.status(handle) is WorkflowExecutionStatus.CANCELED

    async def status(self, handle: Handle) -> WorkflowExecutionStatus | None:
        """The workflow's status."""
        return (await handle.describe()).status

    async def saga_id(self, handle: Handle) -> str:
        """The saga's id in the ledger."""
        request = DescribeNamespaceRequest(namespace=self.client.namespace)
        described = await self.client.workflow_service.describe_namespace(request, retry=True)
        return f"{described.namespace_info.id}/{handle.id}/{handle.first_execution_run_id}"

    async def view(self, handle: Handle) -> SagaView:
        """Return the saga as recorded in the ledger."""
        view = await self.ledger.show(await self.saga_id(handle))
        assert view is not None
        return view

    async def states(self, handle: Handle) -> list[str]:
        """Return the recorded states of the effects, in order."""
        return [effect.state.value for effect in (await self.view(handle)).effects]

    async def reset(self, handle: Handle, *, before_activity: int) -> Handle:
        """Reset a workflow to the task that scheduled its n-th activity, and return the new run."""
        tasks: list[int] = []
        first = self.client.get_workflow_handle(handle.id, run_id=handle.first_execution_run_id)
        async for event in first.fetch_history_events():
            name = event_name(event)
            if name == "workflow_task_completed":
                tasks.append(event.event_id)
            if name == "activity_task_scheduled":
                before_activity -= 1
                if not before_activity:
                    break
        return await self.reset_to(handle, tasks[-1])

    async def reset_to_last(self, handle: Handle) -> Handle:
        """Reset a workflow to its last completed task, and return the new run."""
        events = [event async for event in handle.fetch_history_events()]
        tasks = [event.event_id for event in events if event_name(event) == "workflow_task_completed"]
        return await self.reset_to(handle, tasks[-1])

    async def reset_to(self, handle: Handle, task: int) -> Handle:
        """Reset a run to the workflow task completed by this event, and return the new run."""
        run = await self.client.workflow_service.reset_workflow_execution(
            ResetWorkflowExecutionRequest(
                namespace=self.client.namespace,
                workflow_execution=WorkflowExecution(
                    workflow_id=handle.id, run_id=handle.result_run_id or ""
                ),
                workflow_task_finish_event_id=task,
                reason="test",
                request_id=str(uuid.uuid4()),
            ),
            retry=True,
        )
        return self.client.get_workflow_handle(handle.id, run_id=run.run_id)

    async def until(self, handle: Handle, name: str, count: int = 1) -> None:
        """Wait until a workflow has `count` events of this type, or has closed."""
        async with asyncio.timeout(60):
            async for event in handle.fetch_history_events(wait_new_event=True):
                count -= event_name(event) == name
                if not count:
                    return

    async def events(self, handle: Handle) -> list[str]:
        """The types of the workflow's events, in order."""
        return [event_name(event) async for event in handle.fetch_history_events()]


def event_name(event: Any) -> str:
    """Return an event's type name, such as `ActivityTaskScheduled`."""
    attributes: str = event.WhichOneof("attributes")
    return attributes.removesuffix("_event_attributes")


def get_undone_things(world: World) -> list[str]:
    """Return the names of the undone things, in order."""
    return [call.removeprefix("unmake ") for call in world.log if call.startswith("unmake ")]


async def eventually(condition: Callable[[], bool], *, within: float = 60) -> None:
    """Wait until a condition is true, or fail on timeout."""
    async with asyncio.timeout(within):
        while not condition():  # noqa: ASYNC110  (what it waits for is in the world, not in this loop)
            await asyncio.sleep(0.02)


async def until(answer: Callable[[], Awaitable[bool]], *, within: float = 60) -> None:
    """Poll an async condition at most ten times a second, or fail on timeout."""
    async with asyncio.timeout(within):
        while not await answer():  # noqa: ASYNC110  (the answer is on a server, not in this loop)
            await asyncio.sleep(0.1)


async def until_called(world: World, *calls: str) -> None:
    """Wait until the provider has received these calls, such as `make a`."""
    await eventually(lambda: set(calls) <= set(world.log))


def hold_ledger_call(monkeypatch: pytest.MonkeyPatch, name: str) -> tuple[asyncio.Event, asyncio.Event]:
    """Delay the ledger's response. Return the events `reached` and `released`."""
    reached, released, original = asyncio.Event(), asyncio.Event(), getattr(Ledger, name)

    async def held(*args: Any, **options: Any) -> Any:
        result = await original(*args, **options)
        reached.set()
        await released.wait()
        return result

    monkeypatch.setattr(Ledger, name, held)
    return reached, released
