"""Runs the workflow under test and compares the external state before and after."""

import asyncio
import inspect
import time
import uuid
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, replace
from typing import Any, TypeAlias, cast

from temporalio.client import Client, WorkflowExecutionStatus, WorkflowHandle
from temporalio.service import RPCError

from rescind._core.contract._activity_checks import read_signature
from rescind._core.protocol._keys import get_application_queue
from rescind._core.protocol._payloads import ForwardInput
from rescind._core.protocol._system_workflows import UndoSagaInput
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind._temporal_compat import get_workflow_run_method, is_dynamic_workflow
from rescind.recovery import start_undo
from rescind.testing._world import Resettable, SupportsPendingEffect, World, enter_block
from rescind.testing.saga._coverage import BypassedCall, find_bypassed_calls
from rescind.testing.saga._faults import ActivityKey, Fault, FaultInjector
from rescind.testing.saga._http._injector import HttpFault
from rescind.testing.saga._interceptor import FaultInterceptor
from rescind.testing.saga._lookup_probe import LookupProbe
from rescind.testing.saga._names import INJECTED_PREFIX, UNDO_PREFIX
from rescind.testing.saga._patience import Patience
from rescind.testing.saga._pivot import wait_until_left_to_operator
from rescind.testing.saga._results import RemainingChange
from rescind.testing.saga._saga_states import (
    SagaStates,
    find_tool,
    list_saga_tools,
    needs_operator_past_pivot,
    recover_sagas,
)
from rescind.testing.saga._snapshot_diff import FlatSnapshot, diff_snapshots, flatten_snapshot
from rescind.testing.saga._workflow_result import WorkflowOutcome, explain_hung_run, wait_for_outcome

AnyWorkflowHandle: TypeAlias = WorkflowHandle[Any, Any]
OperatorCallback: TypeAlias = Callable[[AnyWorkflowHandle], Awaitable[object]]
SnapshotSource: TypeAlias = World | Callable[..., Any]


@dataclass(frozen=True, slots=True)
class RunResult:
    """A finished run.

    Attributes:
        injector: The planned faults and the observed steps.
        outcome: How the workflow ended.
        sagas: The final state of its sagas.
        changes: The remaining changes in external state.
        bypassed: The calls that the check's workers did not receive.
        seconds: The duration.
        undone_after_commit: Whether the run ended with an undo of its committed sagas.
        operator_error: The error that the `people` callback raised, if any.
        repeats: The earlier run with the same input, if any. `changes` are relative to its final state.
    """

    injector: FaultInjector
    outcome: WorkflowOutcome
    sagas: SagaStates
    changes: tuple[RemainingChange, ...]
    bypassed: tuple[BypassedCall, ...]
    seconds: float
    undone_after_commit: bool
    operator_error: str
    repeats: RunResult | None = None

    @property
    def has_timed_out(self) -> bool:
        """Whether the check gave up waiting. A repeated input may hang, because only its rollback is judged."""
        is_hung = (self.repeats or self).outcome.status is WorkflowExecutionStatus.RUNNING
        return is_hung or bool(self.sagas.error and not self.sagas.committed)

    @property
    def bypassed_activities(self) -> str:
        """The activities among `bypassed`, for a message. Empty if there are none."""
        return ", ".join(call.description for call in self.bypassed if not call.is_nexus)

    def has_undone(self, step: str) -> bool:
        """Return whether the step's compensation succeeded, and left no change that only the step can have made."""
        has_leftover = any(change.whose == (step,) for change in self.changes)
        return UNDO_PREFIX + step in self.injector.undos.succeeded and not has_leftover


@dataclass(frozen=True, slots=True)
class WorkflowUnderTest:
    """The workflow under test. See `check_saga` for the fields."""

    workflow: type
    name: str
    queue: str
    make_input: Callable[[], Any]
    world: SnapshotSource
    operator: OperatorCallback | None
    patience: Patience
    is_long_lived: bool
    has_model_faults: bool

    def build_arguments(self, workflow_input: Any) -> list[Any]:
        """Return the workflow's arguments, unpacking a tuple if it has several parameters or is dynamic."""
        arity = len(inspect.signature(get_workflow_run_method(self.workflow)).parameters) - 1
        if arity > 1 or (is_dynamic_workflow(self.workflow) and type(workflow_input) is tuple):
            return list(cast("Iterable[Any]", workflow_input))
        return [workflow_input][:arity]


class CheckStopped(Exception):
    """A run has met `FaultRunner.stop_if`, so no further run is made."""


class FaultRunner:
    """Runs the workflow, concurrently if each run has its own snapshot.

    Attributes:
        runtimes: Rescind's runtime in each of the check's workers, by task queue.
        finished: The runs that have ended, in that order.
        stop_if: Receives each finished run. If it returns True, the open runs time out immediately, and they and all
            later runs raise `CheckStopped`.
        stopped_by: The run for which it did.
    """

    def __init__(self, client: Client, application: WorkflowUnderTest, concurrency: int) -> None:
        self.interceptor = FaultInterceptor(has_model_faults=application.has_model_faults)
        self.runtimes = dict[str, WorkerRuntime]()
        self.concurrency = concurrency if _is_snapshot_per_run(application.world) else 1
        self.can_keep_pending = isinstance(cast("object", application.world), SupportsPendingEffect)
        self.baseline_seconds: Mapping[ActivityKey, float] = {}
        self.patience_seconds = application.patience.seconds
        self.finished = list[RunResult]()
        self.stop_if: Callable[[RunResult], bool] = lambda _: False
        self.stopped_by: RunResult | None = None
        self._client = client
        self._application = application
        self._slots = asyncio.Semaphore(self.concurrency)

    async def run_once(
        self,
        plan: dict[ActivityKey, Fault],
        *,
        undo_after: bool = False,
        http_fault: HttpFault | None = None,
        probe: LookupProbe | None = None,
    ) -> RunResult:
        """Run the workflow to its end with these faults. If `undo_after` is set, then undo its committed sagas."""
        async with self._take_slot():
            workflow_input = await self._prepare_input()
            workflow_id = self._register_run(plan, workflow_input, http_fault=http_fault, probe=probe)
            result = await self._run_and_compare(workflow_id, workflow_input, undo_after=undo_after)
            self._note_result(result)
            return result

    async def run_repeated(self, plan: dict[ActivityKey, Fault]) -> RunResult:
        """Run without faults, then with the same input, another workflow ID and these faults, and undo that run."""
        async with self._take_slot():
            _, result = await self._run_twice(await self._prepare_input(), plan, undo_second=True)
            self._note_result(result)
            return result

    async def run_twice_and_undo_first(self) -> tuple[RunResult, RunResult]:
        """Run twice with one input. Return the second run, and the first as it is after its undo, with all changes."""
        async with self._take_slot():
            started = time.monotonic()
            workflow_input = await self._prepare_input()
            before = await _take_snapshot(self._application.world, workflow_input)
            first, second = await self._run_twice(workflow_input, {}, undo_second=False)
            sagas = await self._finish_sagas(first.injector, undo_after=True)
            differences = diff_snapshots(
                before, await _take_snapshot(self._application.world, workflow_input)
            )
            changes = tuple(map(RemainingChange, differences))
            seconds = time.monotonic() - started
            return second, replace(
                first, sagas=sagas, changes=changes, seconds=seconds, undone_after_commit=True
            )

    def create_probe(self, repeatable: Collection[str]) -> LookupProbe:
        """Return a probe for one run, which may repeat these steps."""
        return LookupProbe(self._find_runtime, self._has_equal_call, self._application.patience, repeatable)

    def _find_runtime(self, queue: str) -> WorkerRuntime | None:
        return self.runtimes.get(get_application_queue(queue))

    def _has_equal_call(self, params: ForwardInput) -> bool:
        return any(
            key != params.key and request == (params.tool, params.request)
            for run in self.interceptor.runs.values()
            for key, request in run.requests.items()
        )

    async def _run_twice(
        self, workflow_input: Any, plan: dict[ActivityKey, Fault], *, undo_second: bool
    ) -> tuple[RunResult, RunResult]:
        first_id = self._register_run({}, workflow_input)
        first = await self._run_and_compare(first_id, workflow_input, undo_after=False)
        second_id = self._register_run(plan, workflow_input, scope=first_id)
        return first, await self._run_and_compare(
            second_id, workflow_input, undo_after=undo_second, repeats=first
        )

    async def wait_for_open_runs(self) -> None:
        """After a stop, return once the open runs are in `finished`."""
        async with AsyncExitStack() as stack:
            for _ in range(self.concurrency):
                await stack.enter_async_context(self._slots)

    @asynccontextmanager
    async def _take_slot(self) -> AsyncGenerator[None]:
        async with self._slots:
            self._raise_if_stopped()
            yield
            self._raise_if_stopped()

    def _note_result(self, result: RunResult) -> None:
        self.finished.append(result)
        if self.stopped_by is None and self.stop_if(result):
            self.stopped_by = result
            self._application.patience.expire()

    def _raise_if_stopped(self) -> None:
        if self.stopped_by:
            raise CheckStopped

    async def _prepare_input(self) -> Any:
        if isinstance(world := cast("object", self._application.world), Resettable):
            await world.reset()
        workflow_input = self._application.make_input()
        return await workflow_input if inspect.isawaitable(workflow_input) else workflow_input

    def _register_run(
        self,
        plan: dict[ActivityKey, Fault],
        workflow_input: Any,
        *,
        scope: str = "",
        http_fault: HttpFault | None = None,
        probe: LookupProbe | None = None,
    ) -> str:
        """Create a run's injector, and return its workflow ID."""
        workflow_id = f"{self._application.queue}-{uuid.uuid4().hex[:8]}"
        self.interceptor.runs[workflow_id] = FaultInjector(
            plan,
            self.baseline_seconds,
            lambda: _take_snapshot(self._application.world, workflow_input),
            lambda fault: self._stop_workflow(workflow_id, fault),
            self._is_busy,
            keep_pending=lambda: enter_block(
                cast("SupportsPendingEffect", self._application.world).keep_pending()
            ),
            find_tool=lambda name: find_tool(self._client, name),
            note_progress=self._application.patience.note_progress,
            scope=scope or workflow_id,
            http_fault=http_fault,
            probe=probe,
        )
        return workflow_id

    async def _run_and_compare(
        self, workflow_id: str, workflow_input: Any, *, undo_after: bool, repeats: RunResult | None = None
    ) -> RunResult:
        run = self.interceptor.runs[workflow_id]
        started = time.monotonic()
        before = await run.take_initial_snapshot()
        handle, end, operator_error = await self._execute_workflow(workflow_id, workflow_input)
        if Fault.RESTARTED in run.plan.values() and end.status is WorkflowExecutionStatus.TERMINATED:
            run.note_restart()
            handle, end, operator_error = await self._execute_workflow(workflow_id, workflow_input)
        is_hung = end.status is WorkflowExecutionStatus.RUNNING
        if is_hung and repeats:  # an application may never see an input twice, so only its rollback is judged
            await _terminate_hung_run(handle)
        # The fake may have applied the repeated write twice, and an undo would then wait for its lookup in vain.
        undo_after &= not run.http.record.has_repeated_key
        sagas = (
            SagaStates() if is_hung and not repeats else await self._finish_sagas(run, undo_after=undo_after)
        )
        run.undos.close()
        differences = diff_snapshots(before, await _take_snapshot(self._application.world, workflow_input))
        calls = find_bypassed_calls(self._client, workflow_id, handle.first_execution_run_id, run.intercepted)
        bypassed = tuple([call async for call in calls if call.has_run or is_hung])
        if is_hung:
            await _terminate_hung_run(handle)
        changes = tuple(RemainingChange(what, run.steps_by_change.get(what, ())) for what in differences)
        seconds = time.monotonic() - started
        return RunResult(run, end, sagas, changes, bypassed, seconds, undo_after, operator_error, repeats)

    async def _execute_workflow(
        self, workflow_id: str, workflow_input: Any
    ) -> tuple[AnyWorkflowHandle, WorkflowOutcome, str]:
        application = self._application
        run = self.interceptor.runs[workflow_id]
        args = application.build_arguments(workflow_input)
        handle = await self._client.start_workflow(
            application.name, args=args, id=workflow_id, task_queue=application.queue
        )
        wait = self._drive_and_stop if application.is_long_lived else self._wait_with_operator
        watcher = asyncio.ensure_future(self._stop_if_left_to_operator(handle, run))
        try:
            end, operator_error = await wait(handle)
        finally:
            watcher.cancel()
        if end.status is WorkflowExecutionStatus.RUNNING:
            end = await explain_hung_run(self._client, handle)
        run.closed.set()
        with suppress(TimeoutError):  # wait for calls that were in flight when the workflow ended
            async with application.patience.limit():
                await run.idle.wait()
        return handle, end, operator_error

    async def _stop_if_left_to_operator(self, handle: AnyWorkflowHandle, run: FaultInjector) -> None:
        await wait_until_left_to_operator(
            run,
            lambda: needs_operator_past_pivot(self._client, run),
            has_operator=self._application.operator is not None,
        )
        with suppress(RPCError):  # the workflow may have just closed
            await handle.terminate("check_saga has found this run waiting for an operator")

    async def _wait_with_operator(self, handle: AnyWorkflowHandle) -> tuple[WorkflowOutcome, str]:
        operator = asyncio.ensure_future(_run_operator_callback(self._application.operator, handle))
        end = await wait_for_outcome(handle, self._application.patience)
        operator_error = operator.result() if operator.done() else ""
        operator.cancel()
        return end, operator_error

    async def _drive_and_stop(self, handle: AnyWorkflowHandle) -> tuple[WorkflowOutcome, str]:
        """End a long-lived workflow when the callback returns. The callback's result stands for the workflow's."""
        try:
            async with self._application.patience.limit():
                error = await _run_operator_callback(self._application.operator, handle)
        except TimeoutError:
            return WorkflowOutcome(WorkflowExecutionStatus.RUNNING), ""
        try:
            await handle.terminate("check_saga has finished this run")
        except RPCError:  # a fault has closed it
            return await wait_for_outcome(handle, self._application.patience), error
        status = WorkflowExecutionStatus.FAILED if error else WorkflowExecutionStatus.COMPLETED
        return WorkflowOutcome(status, error), ""

    async def _finish_sagas(self, run: FaultInjector, *, undo_after: bool) -> SagaStates:
        sagas = await recover_sagas(self._client, run, self._application.patience)
        if not undo_after:
            return sagas
        ends: list[str] = []
        for saga in reversed(sagas.committed):
            params = UndoSagaInput(
                saga=saga,
                who="check_saga",
                why="fault injection test",
                committed=True,
                let_stand=await list_saga_tools(self._client, saga),  # this affects only irreversible steps
            )
            end, _ = await self._wait_with_operator(await start_undo(self._client, params, join=True))
            ends.append(f"undo workflow {end.summary}")
        sagas = await recover_sagas(self._client, run, self._application.patience)
        # Whoever names a step knows that it stays, and is left to deal with it, as after an alert.
        waived = sagas.waived_steps
        sagas = replace(sagas, unresolved=sagas.unresolved | waived, undone_steps=sagas.undone_steps - waived)
        return replace(sagas, error="; ".join(ends)) if sagas.committed else sagas

    async def _is_busy(self, workflow_id: str) -> bool:
        description = (await self._client.get_workflow_handle(workflow_id).describe()).raw_description
        return description.HasField("pending_workflow_task") or len(description.pending_activities) > 1

    async def _stop_workflow(self, workflow_id: str, fault: Fault) -> None:
        handle = self._client.get_workflow_handle(workflow_id)
        await (handle.cancel() if fault is Fault.CANCELLED else handle.terminate(INJECTED_PREFIX))


async def _terminate_hung_run(handle: AnyWorkflowHandle) -> None:
    with suppress(RPCError):  # the workflow may have just closed
        await handle.terminate("check_saga timed out waiting for this run")


async def _run_operator_callback(operator: OperatorCallback | None, handle: AnyWorkflowHandle) -> str:
    """Run the `people` callback and return its error, which is expected if a fault ended the workflow early."""
    try:
        await (operator(handle) if operator else asyncio.sleep(0))
    except Exception as error:  # noqa: BLE001  (user code; reported if the baseline run fails)
        return f"{type(error).__name__}: {error}"
    return ""


def _is_snapshot_per_run(world: SnapshotSource) -> bool:
    """Return whether the snapshot function takes the workflow input, and so covers a single run."""
    return not isinstance(world, World) and bool(read_signature(world).parameters)


async def _take_snapshot(world: SnapshotSource, workflow_input: object) -> FlatSnapshot:
    """Take a snapshot. A synchronous function runs in a thread, because it may call a server in this process."""
    if isinstance(world, World):
        return flatten_snapshot(await world.snapshot())
    args = (workflow_input,) if _is_snapshot_per_run(world) else ()
    snapshot = await asyncio.to_thread(cast("Callable[..., object]", world), *args)
    return flatten_snapshot(await snapshot if inspect.isawaitable(snapshot) else snapshot)
