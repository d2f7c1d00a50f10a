"""Plays one scenario as the application's caller and operator."""

import asyncio
import time
import uuid
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager, suppress

from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import ResetWorkflowExecutionRequest
from temporalio.client import (
    Client,
    WorkflowFailureError,
    WorkflowUpdateFailedError,
    WorkflowUpdateRPCTimeoutOrCancelledError,
)
from temporalio.exceptions import TerminatedError
from temporalio.service import RPCError, RPCStatusCode

from rescind.recovery import UndoSagaInput, start_undo
from tests.rescind.sagas import Handle, event_name
from tests.system.model.dimensions.oracle import Observation, Rule, Violation, find_violations
from tests.system.model.dimensions.provider import Provider
from tests.system.model.dimensions.scenarios import (
    Outage,
    Outcome,
    Program,
    SagaProgram,
    Scenario,
    build_request,
    classify_failure,
)

STALL_SECONDS = 150
"""How long a scenario may go without an entry in the provider's log."""


class Driver:
    """Starts a scenario's workflows, interrupts them, and records what they return."""

    def __init__(
        self, client: Client, scenario: Scenario, cause_outage: Callable[[Outage], Awaitable[None]]
    ) -> None:
        self.scenario, self.provider = scenario, Provider(scenario, self._interrupt)
        self.observations: dict[str, Observation] = {}
        self.is_awaiting_recovery = self._has_stalled = False
        self.neighbour_may_start, self.neighbour_ended = asyncio.Event(), asyncio.Event()
        self._client, self._cause_outage = client, cause_outage
        self._first: Handle = client.get_workflow_handle(f"{scenario.name}-a")
        self._interrupting = asyncio.Lock()
        self._terminated_at: int | None = None
        self._was_reset = self._has_first_closed = self._have_all_closed = False
        self._contradictions: list[Violation] = []

    async def run(self) -> None:
        """Return once the scenario has settled, broken a guarantee or stalled."""
        task, entries = asyncio.create_task(self._play()), -1
        try:
            while not task.done() and entries < len(self.provider.log):
                entries = len(self.provider.log)
                await asyncio.wait([task], timeout=STALL_SECONDS)
        finally:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
        self._has_stalled = not self._have_all_closed
        await self.wait_for_recovery()

    async def wait_for_recovery(self) -> None:
        """Wait while the only violations are those that recovery can still correct."""
        self.is_awaiting_recovery, deadline = True, time.monotonic() + STALL_SECONDS
        while not self._has_stalled and {violation.rule for violation in self.judge()} == {Rule.STALL}:
            await asyncio.sleep(0.3)
            self._has_stalled = time.monotonic() > deadline

    def judge(self) -> list[Violation]:
        """Return the current violations."""
        if not self._have_all_closed:
            return [Violation(Rule.STALL, "a workflow has not closed")]
        return self._contradictions + find_violations(self.provider, self.observations)

    def describe(self) -> str:
        """Return the violations, the scenario and the provider's log."""
        scenario = self.scenario.model_dump_json(exclude_defaults=True)
        return "\n".join([*map(str, self.judge()), scenario, *self.provider.log])

    async def _play(self) -> None:
        handle = await self._start(self._first.id, self.scenario.first)
        if self.scenario.neighbour != "restart" and not self.scenario.first.sagas[0].waits_for_neighbour:
            self.neighbour_may_start.set()
        await asyncio.gather(self._finish_first(handle), self._run_second())
        self._have_all_closed = True

    async def _finish_first(self, handle: Handle) -> None:
        program = self.scenario.first
        while not self._has_first_closed:
            async with self._interrupting:
                was_reset = self._was_reset
            await self._send_messages(self._first, program)
            outcomes = await self._wait_for_outcomes(self._first, program)
            async with self._interrupting:
                self._has_first_closed = was_reset == self._was_reset
            if self._has_first_closed:
                self._observe(outcomes)
        if (
            self.scenario.has_operator_undo
            and self.observations[program.sagas[0].name].outcome == "committed"
        ):
            await self._undo_as_operator(handle, program.sagas[0])
        self.neighbour_may_start.set()

    async def _run_second(self) -> None:
        if program := self.scenario.second:
            await self.neighbour_may_start.wait()
            is_restart = self.scenario.neighbour == "restart"
            handle = await self._start(self._first.id if is_restart else f"{self.scenario.name}-b", program)
            await self._send_messages(handle, program)
            self._observe(await self._wait_for_outcomes(handle, program))
        self.neighbour_ended.set()

    async def _start(self, workflow_id: str, program: Program) -> Handle:
        has_handlers = "handlers" in program.shape or self.scenario.interruption == "signal"
        name, argument = "RunSagasWithHandlers" if has_handlers else "RunSagas", program.model_dump()
        if program.shape == "plan":
            steps = [
                {"id": step.name, "tool": f"model.{step.kind}", "arguments": build_request(step)}
                for step in program.sagas[0].steps
            ]
            name, argument = "rescind.ExecutePlan", {"plan": {"steps": steps}}
        return await self._client.start_workflow(name, argument, id=workflow_id, task_queue=program.layout)

    async def _send_messages(self, handle: Handle, program: Program) -> None:
        if "handlers" in program.shape:
            await asyncio.gather(*(self._send_message(handle, program, n) for n in range(len(program.sagas))))

    async def _send_message(self, handle: Handle, program: Program, number: int) -> None:
        while True:
            try:
                with _ignore_closed_workflow(), suppress(WorkflowUpdateFailedError):
                    if program.shape == "signal handlers":
                        await handle.signal("start_saga", number)
                    else:
                        self._observe(await handle.execute_update("execute_saga", number))
            except WorkflowUpdateRPCTimeoutOrCancelledError as error:
                if isinstance(error.__cause__, asyncio.CancelledError):
                    raise asyncio.CancelledError from error
            except RPCError:  # Updates are rejected while a workflow task is being retried
                await asyncio.sleep(0.5)
            else:
                return

    async def _wait_for_outcomes(self, handle: Handle, program: Program) -> dict[str, Outcome]:
        try:
            outcomes: dict[str, Outcome] = await handle.result()
        except WorkflowFailureError as failure:
            self.provider.append_log(f"{handle.id} failed: {failure.cause!r}")
            return {saga.name: self._interpret_failure(saga, failure.cause) for saga in program.sagas}
        return {program.sagas[0].name: "committed"} if program.shape == "plan" else outcomes

    def _interpret_failure(self, saga: SagaProgram, error: BaseException) -> Outcome:
        if not isinstance(error, TerminatedError):
            return "unknown" if saga.key else classify_failure(error)
        was_still_running = self._terminated_at is not None and any(
            effect.call.step in saga.kept_steps and effect.applied_at > self._terminated_at
            for effect in self.provider.effects
        )
        return "unknown" if saga.is_final and not was_still_running else "abandoned"

    def _observe(self, outcomes: dict[str, Outcome]) -> None:
        position = self.provider.append_log(f"outcomes: {outcomes}")
        for saga, reported in outcomes.items():
            outcome = reported
            if outcome == "taken over":  # only after a reset can an earlier run have decided the saga
                outcome = "unknown" if self._was_reset else "undone"
            earlier = self.observations.setdefault(saga, Observation(outcome, position)).outcome
            if outcome != "unknown" and (earlier == "committed") != (outcome == "committed"):
                self._contradictions.append(
                    Violation(Rule.WRONG_OUTCOME, f"{saga} was {earlier}, then {outcome}")
                )

    async def _undo_as_operator(self, handle: Handle, saga: SagaProgram) -> None:
        """Start the workflow behind `rescind undo`."""
        params = UndoSagaInput(
            saga=f"{handle.id}/{handle.first_execution_run_id}" + (f"~{saga.key}" if saga.key else ""),
            who="anna",
            why="ordered by mistake",
            committed=True,
            task_queue=self.scenario.first.layout,
        )
        outcome: Outcome = "undone"
        try:
            await (await start_undo(self._client, params, join=True)).result()
        except WorkflowFailureError as failure:
            self.provider.append_log(f"the undo failed: {failure.cause!r}")
            outcome = "incomplete"
        self.observations[saga.name] = Observation(
            outcome, self.provider.append_log(f"operator undo: {outcome}")
        )

    async def _interrupt(self) -> None:
        async with self._interrupting:
            if self.scenario.interruption and not self._has_first_closed:
                with _ignore_closed_workflow():
                    await self._interrupt_workflow()
                    self.provider.append_log(self.scenario.interruption)
        if self.scenario.outage:
            await self._cause_outage(self.scenario.outage)

    async def _interrupt_workflow(self) -> None:
        match self.scenario.interruption:
            case "cancel":
                await self._first.cancel()
            case "signal":
                await self._first.signal("withdraw")
            case "terminate":
                await self._first.terminate()
                self._terminated_at = len(self.provider.log)
            case _:
                await self._reset()

    async def _reset(self) -> None:
        run_id = (await self._first.describe()).run_id
        events = self._client.get_workflow_handle(self._first.id, run_id=run_id).fetch_history_events()
        tasks = [event.event_id async for event in events if event_name(event) == "workflow_task_completed"]
        if not tasks:
            return
        request = ResetWorkflowExecutionRequest(
            namespace=self._client.namespace,
            workflow_execution=WorkflowExecution(workflow_id=self._first.id, run_id=run_id),
            workflow_task_finish_event_id=tasks[self.scenario.reset_to % len(tasks)],
            request_id=str(uuid.uuid4()),
        )
        self._was_reset = True
        await self._client.workflow_service.reset_workflow_execution(request, retry=True)


@contextmanager
def _ignore_closed_workflow() -> Generator[None]:
    try:
        yield
    except RPCError as error:
        if error.status is not RPCStatusCode.NOT_FOUND:
            raise
