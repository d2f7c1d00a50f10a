"""Runs the workflow under test and compares the external state before and after."""

from __future__ import annotations

import asyncio
import inspect
import time
import uuid
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, TypeAlias, cast

from temporalio.client import Client, WorkflowExecutionStatus, WorkflowHandle
from temporalio.service import RPCError

from rescind._temporal_compat import get_workflow_name, get_workflow_run_method
from rescind.testing._world import Resettable, World
from rescind.testing.saga._faults import PLANTED, Fault, Run, Step
from rescind.testing.saga._interceptor import StepFinder
from rescind.testing.saga._results import Left
from rescind.testing.saga._snapshot_diff import Facts, changes, facts
from rescind.testing.saga._workflow_result import End, end_of, taken_back, with_report

Handle: TypeAlias = WorkflowHandle[Any, Any]
People: TypeAlias = Callable[[Handle], Awaitable[object]]
Seen: TypeAlias = World | Callable[..., Any]


@dataclass(frozen=True, slots=True)
class Tried:
    """A finished run. `operator_error` is the error that the `people` callback raised, if any."""

    run: Run
    end: End
    left: tuple[Left, ...]
    seconds: float
    unhelped: str = ""


@dataclass(frozen=True, slots=True)
class Application:
    """The workflow under test. See `check_saga` for the fields."""

    workflow: type
    make_input: Callable[[], Any]
    world: Seen
    people: People | None
    patience: float

    @property
    def name(self) -> str:
        """The workflow type."""
        return get_workflow_name(self.workflow)

    def arguments(self, workflow_input: Any) -> list[Any]:
        """Return the workflow's arguments, unpacking a tuple if it has several parameters."""
        arity = len(inspect.signature(get_workflow_run_method(self.workflow)).parameters) - 1
        return list(workflow_input) if arity > 1 else [workflow_input][:arity]


class Runs:
    """Runs the workflow on one task queue, concurrently if each run has its own snapshot."""

    def __init__(self, client: Client, application: Application, concurrency: int) -> None:
        self.queue, self.finder = f"check-saga-{uuid.uuid4().hex[:8]}", StepFinder()
        self.at_a_time = concurrency if _is_of_one_run(application.world) else 1
        self.usual: Mapping[Step, float] = {}
        self._client, self._application = client, application
        self._places = asyncio.Semaphore(self.at_a_time)

    async def one(self, plan: dict[Step, Fault], *, undo_after: bool = False) -> Tried:
        """Run the workflow to its end with these faults. If `undo_after` is set, then undo the completed saga."""
        async with self._places:
            world = self._application.world
            if isinstance(resettable := cast("object", world), Resettable):
                await resettable.reset()
            workflow_input, started = self._application.make_input(), time.monotonic()
            if inspect.isawaitable(workflow_input):
                workflow_input = await workflow_input
            workflow_id = f"{self.queue}-{uuid.uuid4().hex[:8]}"
            run = Run(
                plan,
                self.usual,
                lambda: _seen(world, workflow_input),
                lambda fault: self._stop(workflow_id, fault),
                self._is_busy,
            )
            self.finder.runs[workflow_id] = run
            before = await run.begin()
            handle = await self._client.start_workflow(
                self._application.name,
                args=self._application.arguments(workflow_input),
                id=workflow_id,
                task_queue=self.queue,
            )
            end, operator_error = await self._ended(handle, run, undo_after=undo_after)
            differences = changes(before, await _seen(world, workflow_input))
            if end.status is WorkflowExecutionStatus.RUNNING:
                with suppress(RPCError):  # the workflow may have just closed
                    await handle.terminate("check_saga timed out waiting for this run")
            remaining = tuple(Left(change, run.whose.get(change, ())) for change in differences)
            return Tried(run, end, remaining, time.monotonic() - started, operator_error)

    async def _ended(self, handle: Handle, run: Run, *, undo_after: bool) -> tuple[End, str]:
        timeout, operator = self._application.patience, self._application.people
        operator_task = asyncio.ensure_future(_helped(operator, handle))
        end = await end_of(handle, timeout)
        run.closed.set()
        with suppress(TimeoutError):  # wait for calls that were in flight when the workflow ended
            await asyncio.wait_for(run.idle.wait(), timeout)
        if run.has_tools and (undo_after or end.is_from_outside):
            undo = await taken_back(self._client, handle, self.queue, committed=undo_after)
            undo_operator_task = asyncio.ensure_future(_helped(operator, undo))
            end = end.then(await end_of(undo, timeout), undone_after_commit=undo_after)
            undo_operator_task.cancel()
        if run.has_tools:
            end = await with_report(end, handle)
        operator_error = operator_task.result() if operator_task.done() else ""
        operator_task.cancel()
        return end, operator_error

    async def _is_busy(self, workflow_id: str) -> bool:
        description = (await self._client.get_workflow_handle(workflow_id).describe()).raw_description
        return description.HasField("pending_workflow_task") or len(description.pending_activities) > 1

    async def _stop(self, workflow_id: str, fault: Fault) -> None:
        handle = self._client.get_workflow_handle(workflow_id)
        await (handle.cancel() if fault is Fault.CANCELLED else handle.terminate(PLANTED))


async def _helped(operator: People | None, handle: Handle) -> str:
    """Run the `people` callback and return its error, which is expected if a fault ended the workflow early."""
    try:
        await (operator(handle) if operator else asyncio.sleep(0))
    except Exception as error:  # noqa: BLE001  (user code; reported if the baseline run fails)
        return f"{type(error).__name__}: {error}"
    return ""


def _is_of_one_run(world: Seen) -> bool:
    """Return whether the snapshot function takes the workflow input, and so covers a single run."""
    return not isinstance(world, World) and bool(inspect.signature(world).parameters)


async def _seen(world: Seen, workflow_input: object) -> Facts:
    """Take a snapshot. A synchronous function runs in a thread, because it may call a server in this process."""
    if isinstance(world, World):
        return facts(await world.snapshot())
    args = (workflow_input,) if _is_of_one_run(world) else ()
    if inspect.iscoroutinefunction(world):
        return facts(await world(*args))
    return facts(await asyncio.to_thread(cast("Callable[..., object]", world), *args))
