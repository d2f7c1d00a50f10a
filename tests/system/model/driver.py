"""Plays one scenario as the application's caller and operator."""

import asyncio
import itertools
import time
import uuid
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from typing import Protocol

from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.history.v1 import HistoryEvent
from temporalio.api.workflowservice.v1 import ResetWorkflowExecutionRequest
from temporalio.client import (
    Client,
    WorkflowContinuedAsNewError,
    WorkflowExecutionStatus,
    WorkflowFailureError,
    WorkflowUpdateFailedError,
    WorkflowUpdateRPCTimeoutOrCancelledError,
)
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError, CancelledError, TerminatedError
from temporalio.exceptions import TimeoutError as WorkflowTimeoutError
from temporalio.service import RPCError

from rescind._core.ledger._views import SagaView
from rescind._core.protocol._system_workflows import undo_id
from rescind._operator._resume import ResumePreview
from rescind.recovery import UndoSagaInput, start_undo
from tests.rescind.sagas import Handle, event_name
from tests.support.exemptions import Exemption
from tests.system.harness import ignore_closed_workflow
from tests.system.model.history import fetch_attempt_result, follow_waits, histories
from tests.system.model.oracle import (
    PENDING_RULES,
    Observation,
    Rule,
    Violation,
    find_violations,
    is_original_error,
)
from tests.system.model.provider import Provider, ProviderCall
from tests.system.model.reference_model import (
    FINAL_STATES,
    check_adoptions,
    check_unguarded_repeats,
    check_unrepeated_undos,
    compare_outcome,
    compare_rows,
    find_unlisted_calls,
    has_unresolved_step,
)
from tests.system.model.scenarios import (
    FAILING_WORK,
    Outage,
    Outcome,
    Program,
    SagaProgram,
    Scenario,
    build_request,
    classify_failure,
    has_run_out_of_time,
)
from tests.system.model.simulated_operator import Operator
from tests.system.step_notices import ADOPTIONS, UNGUARDED_REPEAT, UNREPEATED_UNDO, wait_for_step_notices

STALL_SECONDS = 300
"""How long a scenario may go without an entry in the provider's log."""

_NOTICE_SECONDS = 150
"""How long an alert may take once all sagas have settled and sweeps run without a pause."""

_RUN_TIMEOUT = timedelta(seconds=10)
_RETRY_ONCE = RetryPolicy(maximum_attempts=2, initial_interval=timedelta(milliseconds=100))

_FAILURE_TYPES = ("SagaUndone", "UndoIncomplete", "SagaTakenOver")


class Servers(Protocol):
    """What a driver needs from its deployment."""

    async def cause_outage(self, outage: Outage) -> None:
        """Return once the outage is over."""
        ...

    async def fetch_saga(self, saga_id: str) -> SagaView | None:
        """Read a saga from the ledger, by its ID within the namespace."""
        ...

    async def list_sagas(self, prefix: str) -> list[str]:
        """Return the IDs within the namespace that have this prefix."""
        ...

    async def dump_rows(self, prefix: str) -> str:
        """Return what the ledger stores about the sagas whose IDs have this prefix, without decrypting it."""
        ...

    async def preview_resume(self, saga_id: str) -> ResumePreview:
        """Return what `rescind resume` would do."""
        ...

    async def verify_journals(self, prefix: str) -> list[str]:
        """Return how the sagas whose IDs have this prefix differ from their journals."""
        ...


class Driver:
    """Starts a scenario's workflows, interrupts them, and records what they return."""

    def __init__(self, client: Client, scenario: Scenario, servers: Servers) -> None:
        self.scenario, self.provider = scenario, Provider(scenario, self._begin_interruption)
        self.operator = Operator(client, self.provider)
        self.disruptions = Counter[str]()
        self.observations: dict[str, Observation] = {}
        self.is_awaiting_recovery = self._has_stalled = False
        self.neighbour_may_start, self.neighbour_ended = asyncio.Event(), asyncio.Event()
        self._client, self._servers = client, servers
        self._first: Handle = client.get_workflow_handle(f"{scenario.name}-a{scenario.id_suffix}")
        self._runs: list[Handle] = []  # of the first workflow: the original, and one for each reset
        self._saga_ids = self.provider.saga_ids
        self._interrupting = asyncio.Lock()
        self._interruption: asyncio.Task[None] | None = None
        self._terminated_at: int | None = None
        self._was_reset = self._has_first_closed = self._have_all_closed = False
        self._contradictions: list[Violation] = []
        self._unfinished: list[Violation] = []

    async def run(self) -> None:
        """Return once the scenario has settled, broken a guarantee or stalled."""
        task, entries = asyncio.create_task(self._play()), -1
        watcher = asyncio.create_task(self._serve_waits())
        try:
            while not task.done() and entries < len(self.provider.log):
                entries = len(self.provider.log)
                await asyncio.wait([task], timeout=STALL_SECONDS)
        finally:
            for each in (watcher, task):
                each.cancel()
                with suppress(asyncio.CancelledError):
                    await each
        self._has_stalled = not self._have_all_closed
        await self.wait_for_recovery()

    async def wait_for_recovery(self) -> None:
        """Wait while the only violations are those that recovery or the operator can still correct."""
        self.is_awaiting_recovery, deadline = True, time.monotonic() + STALL_SECONDS
        progress = self._count_progress()
        while not self._has_stalled:
            await self._attend_to_sagas()
            if (count := self._count_progress()) > progress:
                progress, deadline = count, time.monotonic() + STALL_SECONDS
            if {violation.rule for violation in self.judge()} - {Rule.UNREPORTED} != {Rule.STALL}:
                return
            await asyncio.sleep(0.5)
            self._has_stalled = time.monotonic() > deadline

    def _count_progress(self) -> int:
        """Count removed effects, and decisions, because an operator may retry in vain several times."""
        removed = sum(effect.removed_at is not None for effect in self.provider.effects)
        return removed + self.operator.accepted.total()

    async def wait_for_alerts(self) -> None:
        """Wait for recovery, and then for the alerts that are still missing."""
        await self.wait_for_recovery()
        deadline = time.monotonic() + _NOTICE_SECONDS
        while time.monotonic() < deadline:
            if {violation.rule for violation in self.judge()} - {Rule.PLAIN_TEXT} != {Rule.UNREPORTED}:
                return
            await asyncio.sleep(0.5)

    async def has_running_undo(self) -> bool:
        """Ask for each saga's undo workflow by its ID, because a list of workflows can lag."""
        for saga_id in self._saga_ids.values():
            with ignore_closed_workflow():
                if not (await self._client.get_workflow_handle(undo_id(saga_id)).describe()).close_time:
                    return True
        return False

    async def audit_ledger(self) -> None:
        """Compare the ledger with the provider, the outcomes and Temporal's histories. Call it after recovery."""
        if not self._have_all_closed:
            return
        for saga in self.scenario.sagas:
            saga_id = self._saga_ids.get(saga.name)  # a retry may never have started
            view = await self._servers.fetch_saga(saga_id) if saga_id else None
            await self._audit_step_alerts(view)
            state, rows = (view.state, view.effects) if view else (None, ())
            outcome = self.observations[saga.name].outcome
            found = [*compare_rows(self.provider, saga, rows, state), *compare_outcome(outcome, state)]
            found += find_unlisted_calls(self.provider, saga, view) if view else ()
            if self.scenario.decisions and not (saga.key or saga.continues_as_new):
                found += (await histories(self._client, self._runs, "RunChild")).wrong(
                    rows,
                    committed=outcome == "committed",
                    taken_over=view is not None and view.epoch > 0,
                    quick=[step.name for step in saga.steps if step.can_be_quick],
                    in_savepoints=[
                        step.name for group in saga.groups if group.is_savepoint for step in group.steps
                    ],
                )
            self._contradictions += [
                Violation(Rule.LEDGER_DISAGREES, f"{saga.name}: {each}") for each in found
            ]
        for difference in await self._servers.verify_journals(f"{self.scenario.name}-"):
            self._contradictions.append(Violation(Rule.LEDGER_DISAGREES, f"journal: {difference}"))
        if (await self._first.describe()).status is WorkflowExecutionStatus.RUNNING:
            self._contradictions.append(Violation(Rule.STALL, "a run that no reset reported is still open"))

    async def _audit_step_alerts(self, view: SagaView | None) -> None:
        if view:
            await wait_for_step_notices(self._client, view, UNREPEATED_UNDO, UNGUARDED_REPEAT, *ADOPTIONS)
            self._contradictions += check_adoptions(self.provider, view.effects)
            self._contradictions += check_unguarded_repeats(self.provider, view.effects)
            self._contradictions += check_unrepeated_undos(self.provider, view.effects, view.journal)

    def judge(self) -> list[Violation]:
        """Return the current violations."""
        if not self._have_all_closed:
            return [*self._contradictions, Violation(Rule.STALL, "a workflow has not closed")]
        return self._contradictions + self._unfinished + find_violations(self.provider, self.observations)

    def describe(self) -> str:
        """Return the violations, the scenario and the provider's log."""
        scenario = self.scenario.model_dump_json(exclude_defaults=True)
        return "\n".join([*map(str, self.judge()), scenario, *self.provider.log])

    async def _attend_to_sagas(self) -> None:
        """Note the sagas that are neither finished nor left to an absent operator, and let the operator decide."""
        unfinished: list[Violation] = []
        for saga, saga_id in self._saga_ids.items():
            view = await self._servers.fetch_saga(saga_id)
            self.provider.had_stuck_step |= (
                any("'stuck'" in str(line.body) for line in view.journal) if view else False
            )
            if has_unresolved_step(view) and not self.scenario.decisions:
                continue
            if view and (view.state not in FINAL_STATES or has_unresolved_step(view)):
                unfinished.append(Violation(Rule.STALL, f"{saga} is still {view.state.value}"))
                await self.operator.decide(view)
        self._unfinished = unfinished

    async def _start_first(self) -> None:
        async with self._interrupting:  # a reset needs the first run
            handle = await self._start(self._first.id, self.scenario.first)
            self._runs.append(
                self._client.get_workflow_handle(handle.id, run_id=handle.first_execution_run_id)
            )

    async def _play(self) -> None:
        await self._start_first()
        if self.scenario.neighbour != "restart" and not self.scenario.first.sagas[0].waits_for_neighbour:
            self.neighbour_may_start.set()
        await asyncio.gather(self._finish_first(), self._run_second())
        self._have_all_closed = True
        if self.scenario.late_reset:
            await self._reset_closed_workflow()
        if self._interruption:
            await self._interruption
        else:  # the saga failed before the call, but the other scenarios should still meet the outage
            self.provider.interrupt = None
            await self._cause_outage()

    async def _reset_closed_workflow(self) -> None:
        """Keep the verdict on the closed run, and judge the new run by its own outcome."""
        if self.scenario.late_reset == "after recovery":
            await self.wait_for_recovery()
        self._contradictions = [
            violation for violation in self.judge() if violation.rule not in PENDING_RULES
        ]
        self.observations.clear()
        self.provider.sealed_before_reset |= self.provider.reported_commits
        self._has_first_closed = self._have_all_closed = False
        async with self._interrupting:
            lost = await self._find_lost_children()
            await self._reset(before=lambda event: event.event_id in lost)
        self._note_disruption(f"reset {self.scenario.late_reset}")
        await self._finish_first()
        self._have_all_closed = True

    async def _find_lost_children(self) -> set[int]:
        """Return the events that start a plain child whose end the closed run never received.

        Temporal does not deliver that end to a reset run either, which then waits forever with or without a saga.
        """
        lost: set[int] = set()
        async for event in self._first.fetch_history_events():
            name = event_name(event)
            attributes = getattr(event, f"{name}_event_attributes")
            if name == "start_child_workflow_execution_initiated":
                if attributes.workflow_type.name == "DeliverParcel":
                    lost.add(event.event_id)
            elif "child_workflow_execution" in name and name != "child_workflow_execution_started":
                lost.discard(attributes.initiated_event_id)
        return lost

    async def _finish_first(self) -> None:
        program = self.scenario.first
        while not self._has_first_closed:
            async with self._interrupting:
                runs = len(self._runs)
            await self._send_messages(self._first, program)
            if program.shape == "update handlers":
                async with self._interrupting:
                    if runs != len(self._runs):  # a reset drops the Updates that were not yet accepted
                        continue
            outcomes, failure = await self._wait_for_outcomes(self._first, program)
            async with self._interrupting:
                self._has_first_closed = runs == len(self._runs)
            if self._has_first_closed:
                self._observe(outcomes)
                self._check_failure(failure)
        if (
            self.scenario.has_operator_undo
            and self.observations[program.sagas[0].name].outcome == "committed"
        ):
            await self._undo_as_operator(program.sagas[0])
        self.neighbour_may_start.set()

    async def _run_second(self) -> None:
        if self.scenario.second and self.scenario.is_retried:
            await self.neighbour_may_start.wait()
            self._observe(await self._wait_for_retry(self.scenario.second))
        elif program := self.scenario.second:
            await self.neighbour_may_start.wait()
            is_restart = self.scenario.neighbour == "restart"
            handle = await self._start(self._first.id if is_restart else f"{self.scenario.name}-b", program)
            await self._send_messages(handle, program)
            outcomes, _ = await self._wait_for_outcomes(handle, program)
            self._observe(outcomes)
        self.neighbour_ended.set()

    async def _wait_for_retry(self, program: Program) -> dict[str, Outcome]:
        first_run = self._runs[0].run_id
        if (await self._first.describe()).run_id == first_run:  # its failure was not retryable
            return dict.fromkeys((saga.name for saga in program.sagas), "unknown")
        self._note_disruption("workflow retry")
        for saga in program.sagas:
            self._saga_ids[saga.name] = f"{self._first.id}/{first_run}@{first_run}~{saga.key}"
        outcomes, _ = await self._wait_for_outcomes(self._first, program)
        return outcomes

    async def _serve_waits(self) -> None:
        """Show the provider each timer and wait of the first workflow, as if it were a call, and then end the wait."""
        if not any(work.kind in ("timer", "wait") for work in self.scenario.work.values()):
            return
        async for name in follow_waits(self._client, self._first.id):
            await self.provider.handle(ProviderCall(action="work", step=name))
            if self.scenario.work[name].kind == "wait":
                with ignore_closed_workflow():
                    await self._first.signal("resume", name)

    async def _start(self, workflow_id: str, program: Program) -> Handle:
        scenario, is_first = self.scenario, program is self.scenario.first
        has_handlers = "handlers" in program.shape or scenario.interruption in ("signal", "rollback")
        has_handlers |= any(work.kind == "wait" for work in scenario.work.values())
        if scenario.is_retried:
            program = program.model_copy(update={"retry": scenario.second})
        name, argument = "RunSagasWithHandlers" if has_handlers else "RunSagas", program.model_dump()
        if program.shape == "plan":
            steps = [
                {"id": step.name, "tool": f"model.{step.kind}", "arguments": build_request(step)}
                for step in program.sagas[0].steps
            ]
            name, argument = (
                "rescind.ExecutePlan",
                {"plan": {"steps": steps}, "parallel_undo": program.sagas[0].parallel_undo},
            )
        handle = await self._client.start_workflow(
            name,
            argument,
            id=workflow_id,
            task_queue=program.layout,
            run_timeout=_RUN_TIMEOUT if is_first and scenario.interruption == "timeout" else None,
            retry_policy=_RETRY_ONCE if scenario.is_retried else None,
        )
        self._note_saga_ids(handle, program)
        return handle

    def _note_saga_ids(self, handle: Handle, program: Program) -> None:
        for saga in program.sagas:
            key = f"~{saga.key}" if saga.key else ""
            self._saga_ids[saga.name] = f"{handle.id}/{handle.first_execution_run_id}{key}"

    async def _send_messages(self, handle: Handle, program: Program) -> None:
        if "handlers" in program.shape:
            await asyncio.gather(*(self._send_message(handle, program, n) for n in range(len(program.sagas))))

    async def _send_message(self, handle: Handle, program: Program, number: int) -> None:
        while True:
            try:
                with ignore_closed_workflow(), suppress(WorkflowUpdateFailedError):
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

    async def _wait_for_outcomes(
        self, handle: Handle, program: Program
    ) -> tuple[dict[str, Outcome], BaseException | None]:
        is_retried = self.scenario.is_retried and program is self.scenario.first
        try:
            outcomes: dict[str, Outcome] = await (
                fetch_attempt_result(self._client, self._runs[0]) if is_retried else handle.result()
            )
        except WorkflowFailureError as failure:
            self.provider.append_log(f"{handle.id} failed: {failure.cause!r}")
            error = failure.cause
            if isinstance(error, ApplicationError) and error.type == "PlannedRetry":
                return error.details[0], None
            return {saga.name: self._interpret_failure(saga, error) for saga in program.sagas}, error
        return {program.sagas[0].name: "committed"} if program.shape == "plan" else outcomes, None

    def _check_failure(self, error: BaseException | None) -> None:
        """A saga without a neighbour fails only in a documented way. Only a reset or a timeout takes it over."""
        if (
            not self.scenario.decisions
            or error is None
            or isinstance(error, CancelledError | TerminatedError | WorkflowTimeoutError)
            or any(work.kind in FAILING_WORK for work in self.scenario.work.values())
        ):
            return
        kind = getattr(error, "type", None)
        is_explained = self._was_reset and "start a new workflow" in str(error)
        if is_original_error(self.scenario, error):
            Exemption.ORIGINAL_ERROR.excuse(self.scenario.name)
        elif self.scenario.interruption == "timeout" and has_run_out_of_time(error):
            Exemption.EARLY_TIMEOUT.excuse(self.scenario.name)
        elif kind not in _FAILURE_TYPES or (kind == "SagaTakenOver" and not is_explained):
            self._contradictions.append(Violation(Rule.WRONG_OUTCOME, f"the workflow failed with {error!r}"))

    def _interpret_failure(self, saga: SagaProgram, error: BaseException) -> Outcome:
        if saga.key and not isinstance(error, TerminatedError):
            return "unknown"
        is_outcome = getattr(error, "type", None) in _FAILURE_TYPES
        may_follow_commit = saga.later_work if saga.is_final else saga.after_block
        is_ended_by_server = isinstance(error, TerminatedError | WorkflowTimeoutError)
        if is_outcome or not (is_ended_by_server or may_follow_commit):
            return classify_failure(error)
        # Only an operator undoes a saga whose workflow has completed, even if a reset of that workflow is stopped.
        has_committed = saga.name in self.provider.reported_commits - self.provider.operator_undos.keys()
        was_stopped = is_ended_by_server or isinstance(error, CancelledError)
        if self.scenario.late_reset and has_committed and was_stopped and not saga.is_final:
            return "committed"
        was_still_running = self._terminated_at is not None and any(
            effect.call.step in saga.kept_steps and effect.applied_at > self._terminated_at
            for effect in self.provider.effects
        )
        return "unknown" if saga.is_final and not was_still_running else "abandoned"

    def _has_run_timeout(self, saga: str) -> bool:
        """A retry inherits the first workflow's timeout, but another neighbour has none."""
        scenario = self.scenario
        is_first = any(each.name == saga for each in scenario.first.sagas)
        return scenario.interruption == "timeout" and (is_first or scenario.is_retried)

    def _observe(self, outcomes: dict[str, Outcome]) -> None:
        position = self.provider.append_log(f"outcomes: {outcomes}")
        for saga, reported in outcomes.items():
            outcome = reported
            if outcome == "out of time":
                is_excused = self._has_run_timeout(saga) and Exemption.EARLY_TIMEOUT.excuse(
                    self.scenario.name
                )
                outcome = "abandoned" if is_excused else "taken over"
            if outcome == "taken over":  # only after a reset can an earlier run have decided the saga
                outcome = "unknown" if self._was_reset else "undone"
            if outcome == "committed":
                self.provider.reported_commits.add(saga)
            earlier = self.observations.setdefault(saga, Observation(outcome, position)).outcome
            if outcome != "unknown" and (earlier == "committed") != (outcome == "committed"):
                self._contradictions.append(
                    Violation(Rule.WRONG_OUTCOME, f"{saga} was {earlier}, then {outcome}")
                )

    async def _undo_as_operator(self, saga: SagaProgram) -> None:
        """Start the workflow behind `rescind undo`."""
        params = UndoSagaInput(
            saga=self._saga_ids[saga.name],
            who="anna",
            why="ordered by mistake",
            committed=True,
            let_stand=("model.irreversible",),
            task_queue=self.scenario.first.layout,
        )
        self.provider.waived.update(step.name for step in saga.steps if step.kind == "irreversible")
        outcome: Outcome = "undone"
        self.provider.operator_undos[saga.name] = self.provider.append_log("an operator starts an undo")
        try:
            await (await start_undo(self._client, params, join=True)).result()
        except WorkflowFailureError as failure:
            self.provider.append_log(f"the undo failed: {failure.cause!r}")
            outcome = "incomplete"
        self.observations[saga.name] = Observation(
            outcome, self.provider.append_log(f"operator undo: {outcome}")
        )

    async def _begin_interruption(self) -> None:
        self._interruption = asyncio.create_task(self._interrupt())
        if self.scenario.timing != "concurrent":
            await self._interruption

    async def _interrupt(self) -> None:
        async with self._interrupting:
            if self.scenario.interruption and not self._has_first_closed:
                with ignore_closed_workflow():
                    await self._interrupt_workflow()
                    self._note_disruption(self.scenario.interruption)
                    self._note_interrupted_work()
        await self._cause_outage()

    def _note_interrupted_work(self) -> None:
        """The provider has held the work's only attempt until now. A timer fires without it."""
        name, is_held = self.scenario.at_work, self.scenario.timing != "concurrent"
        if name and is_held and self.provider.calls["work", name] == 1:
            is_waited_for = self.scenario.work[name].kind not in ("timer", *FAILING_WORK)
            self.provider.interrupted_work = name if is_waited_for else None

    async def _cause_outage(self) -> None:
        if self.scenario.outage:
            await self._servers.cause_outage(self.scenario.outage)
            self.disruptions[self.scenario.outage] += 1

    def _note_disruption(self, name: str) -> None:
        self.provider.append_log(name)
        self.disruptions[name] += 1

    async def _interrupt_workflow(self) -> None:
        match self.scenario.interruption:
            case "cancel":
                await self._first.cancel()
            case "signal":
                await self._first.signal("withdraw")
            case "rollback":
                await self._first.signal("roll_back")
            case "timeout":
                run = self._client.get_workflow_handle(
                    self._first.id, run_id=(await self._first.describe()).run_id
                )
                with suppress(WorkflowFailureError, WorkflowContinuedAsNewError):
                    await run.result(follow_runs=False)
            case "terminate":
                try:
                    await self._first.terminate()
                except RPCError:
                    # After Temporal's crash, the client resends a request that may have succeeded.
                    if (await self._first.describe()).status is not WorkflowExecutionStatus.TERMINATED:
                        raise
                self._terminated_at = len(self.provider.log)
            case _:
                await self._reset()

    async def _reset(self, *, before: Callable[[HistoryEvent], bool] = lambda _: False) -> None:
        run_id = (await self._first.describe()).run_id
        events = self._client.get_workflow_handle(self._first.id, run_id=run_id).fetch_history_events()
        eligible = itertools.takewhile(lambda event: not before(event), [event async for event in events])
        tasks = [event.event_id for event in eligible if event_name(event) == "workflow_task_completed"]
        if not tasks:
            return
        request = ResetWorkflowExecutionRequest(
            namespace=self._client.namespace,
            workflow_execution=WorkflowExecution(workflow_id=self._first.id, run_id=run_id),
            workflow_task_finish_event_id=tasks[self.scenario.reset_to % len(tasks)],
            request_id=str(uuid.uuid4()),
        )
        self._was_reset = True
        if self.scenario.interruption == "reset" and not self.scenario.late_reset:
            self.provider.sealed_before_reset |= {
                saga.name
                for saga in self.scenario.sagas
                for work in saga.after_block
                if work.name in self.provider.work
            }
        response = await self._client.workflow_service.reset_workflow_execution(request, retry=True)
        self._runs.append(self._client.get_workflow_handle(self._first.id, run_id=response.run_id))
