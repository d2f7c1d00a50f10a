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
from rescind.testing.saga._faults import INJECTED_PREFIX, ActivityKey, Fault, FaultInjector
from rescind.testing.saga._interceptor import FaultInterceptor
from rescind.testing.saga._results import RemainingChange
from rescind.testing.saga._snapshot_diff import FlatSnapshot, diff_snapshots, flatten_snapshot
from rescind.testing.saga._workflow_result import (
    WorkflowOutcome,
    attach_saga_report,
    start_saga_undo,
    wait_for_outcome,
)

AnyWorkflowHandle: TypeAlias = WorkflowHandle[Any, Any]
OperatorCallback: TypeAlias = Callable[[AnyWorkflowHandle], Awaitable[object]]
SnapshotSource: TypeAlias = World | Callable[..., Any]


@dataclass(frozen=True, slots=True)
class RunResult:
    """A finished run. `operator_error` is the error that the `people` callback raised, if any."""

    injector: FaultInjector
    outcome: WorkflowOutcome
    changes: tuple[RemainingChange, ...]
    seconds: float
    operator_error: str = ""


@dataclass(frozen=True, slots=True)
class WorkflowUnderTest:
    """The workflow under test. See `check_saga` for the fields."""

    workflow: type
    make_input: Callable[[], Any]
    world: SnapshotSource
    operator: OperatorCallback | None
    timeout_seconds: float

    @property
    def name(self) -> str:
        """The workflow type."""
        return get_workflow_name(self.workflow)

    def build_arguments(self, workflow_input: Any) -> list[Any]:
        """Return the workflow's arguments, unpacking a tuple if it has several parameters."""
        arity = len(inspect.signature(get_workflow_run_method(self.workflow)).parameters) - 1
        return list(workflow_input) if arity > 1 else [workflow_input][:arity]


class FaultRunner:
    """Runs the workflow on one task queue, concurrently if each run has its own snapshot."""

    def __init__(self, client: Client, application: WorkflowUnderTest, concurrency: int) -> None:
        self.queue, self.interceptor = f"check-saga-{uuid.uuid4().hex[:8]}", FaultInterceptor()
        self.concurrency = concurrency if _is_snapshot_per_run(application.world) else 1
        self.baseline_seconds: Mapping[ActivityKey, float] = {}
        self._client, self._application = client, application
        self._slots = asyncio.Semaphore(self.concurrency)

    async def run_once(self, plan: dict[ActivityKey, Fault], *, undo_after: bool = False) -> RunResult:
        """Run the workflow to its end with these faults. If `undo_after` is set, then undo the completed saga."""
        async with self._slots:
            world = self._application.world
            if isinstance(resettable := cast("object", world), Resettable):
                await resettable.reset()
            workflow_input, started = self._application.make_input(), time.monotonic()
            if inspect.isawaitable(workflow_input):
                workflow_input = await workflow_input
            workflow_id = f"{self.queue}-{uuid.uuid4().hex[:8]}"
            run = FaultInjector(
                plan,
                self.baseline_seconds,
                lambda: _take_snapshot(world, workflow_input),
                lambda fault: self._stop_workflow(workflow_id, fault),
                self._is_busy,
            )
            self.interceptor.runs[workflow_id] = run
            before = await run.take_initial_snapshot()
            handle = await self._client.start_workflow(
                self._application.name,
                args=self._application.build_arguments(workflow_input),
                id=workflow_id,
                task_queue=self.queue,
            )
            end, operator_error = await self._finish_run(handle, run, undo_after=undo_after)
            differences = diff_snapshots(before, await _take_snapshot(world, workflow_input))
            if end.status is WorkflowExecutionStatus.RUNNING:
                with suppress(RPCError):  # the workflow may have just closed
                    await handle.terminate("check_saga timed out waiting for this run")
            remaining = tuple(
                RemainingChange(change, run.steps_by_change.get(change, ())) for change in differences
            )
            return RunResult(run, end, remaining, time.monotonic() - started, operator_error)

    async def _finish_run(
        self, handle: AnyWorkflowHandle, run: FaultInjector, *, undo_after: bool
    ) -> tuple[WorkflowOutcome, str]:
        timeout, operator = self._application.timeout_seconds, self._application.operator
        operator_task = asyncio.ensure_future(_run_operator_callback(operator, handle))
        end = await wait_for_outcome(handle, timeout)
        run.closed.set()
        with suppress(TimeoutError):  # wait for calls that were in flight when the workflow ended
            await asyncio.wait_for(run.idle.wait(), timeout)
        if run.has_tools and (undo_after or end.is_force_closed):
            undo = await start_saga_undo(self._client, handle, self.queue, committed=undo_after)
            undo_operator_task = asyncio.ensure_future(_run_operator_callback(operator, undo))
            end = end.with_undo_outcome(await wait_for_outcome(undo, timeout), undone_after_commit=undo_after)
            undo_operator_task.cancel()
        if run.has_tools:
            end = await attach_saga_report(end, handle)
        operator_error = operator_task.result() if operator_task.done() else ""
        operator_task.cancel()
        return end, operator_error

    async def _is_busy(self, workflow_id: str) -> bool:
        description = (await self._client.get_workflow_handle(workflow_id).describe()).raw_description
        return description.HasField("pending_workflow_task") or len(description.pending_activities) > 1

    async def _stop_workflow(self, workflow_id: str, fault: Fault) -> None:
        handle = self._client.get_workflow_handle(workflow_id)
        await (handle.cancel() if fault is Fault.CANCELLED else handle.terminate(INJECTED_PREFIX))


async def _run_operator_callback(operator: OperatorCallback | None, handle: AnyWorkflowHandle) -> str:
    """Run the `people` callback and return its error, which is expected if a fault ended the workflow early."""
    try:
        await (operator(handle) if operator else asyncio.sleep(0))
    except Exception as error:  # noqa: BLE001  (user code; reported if the baseline run fails)
        return f"{type(error).__name__}: {error}"
    return ""


def _is_snapshot_per_run(world: SnapshotSource) -> bool:
    """Return whether the snapshot function takes the workflow input, and so covers a single run."""
    return not isinstance(world, World) and bool(inspect.signature(world).parameters)


async def _take_snapshot(world: SnapshotSource, workflow_input: object) -> FlatSnapshot:
    """Take a snapshot. A synchronous function runs in a thread, because it may call a server in this process."""
    if isinstance(world, World):
        return flatten_snapshot(await world.snapshot())
    args = (workflow_input,) if _is_snapshot_per_run(world) else ()
    if inspect.iscoroutinefunction(world):
        return flatten_snapshot(await world(*args))
    return flatten_snapshot(await asyncio.to_thread(cast("Callable[..., object]", world), *args))
