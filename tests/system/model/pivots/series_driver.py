"""Plays a series of sagas with pivots and its neighbour, until each is committed, undone or kept."""

import asyncio
import time

from temporalio.client import Client

from rescind import SagaState
from rescind._core.ledger._views import SagaView
from rescind.reconciliation import reconciliation_id
from tests.rescind.sagas import Handle
from tests.support.exemptions import Exemption
from tests.system.harness import ignore_closed_workflow
from tests.system.model.driver import Driver, Servers
from tests.system.model.oracle import Observation, Rule, Violation
from tests.system.model.pivots.driver import compare_steps, has_run_without_undone_step
from tests.system.model.pivots.oracle import End, can_reject_retry
from tests.system.model.pivots.series_oracle import (
    find_plain_text,
    find_series_violations,
)
from tests.system.model.pivots.simulated_operator import ResumingOperator
from tests.system.model.scenarios import Outcome, Program, SagaProgram, Scenario, find_step_names

_POLL_SECONDS = 1
_PATIENCE_SECONDS = 6
"""How long the operator leaves an unfinished saga for which another may wait, so that the other could overtake it."""


class SeriesDriver(Driver):
    """The operator ends an unfinished saga as late as possible, and tries `resume` even against its alert's advice."""

    def __init__(self, client: Client, scenario: Scenario, servers: Servers) -> None:
        super().__init__(client, scenario, servers)
        self._operators = {
            saga.name: ResumingOperator(client, self.provider, saga, servers) for saga in scenario.sagas
        }
        for operator in self._operators.values():
            operator.accepted = self.operator.accepted
        self._views: dict[str, SagaView] = {}
        self._ends: dict[str, End] = {}
        self._awaited: set[str] = set()
        self._stopped_at: dict[str, float] = {}
        self._promised: set[str] = set()  # the sagas that `resume` should bring to their commit
        self._warned_of_undo: set[str] = set()
        self._limits: dict[str, Exemption] = {}  # why a promised saga may be unfinished again
        self._reading = asyncio.Lock()

    def judge(self) -> list[Violation]:
        """Return the current violations."""
        found = self._contradictions + find_series_violations(self.provider, self._ends)
        if not self._have_all_closed:
            for name in self._list_open_sagas():
                unreported = self._operators[name].unreported
                found += [
                    Violation(Rule.UNREPORTED, f"{name}: no alert reports {each}") for each in unreported
                ]
            found.append(Violation(Rule.STALL, f"the series has not ended: {self._list_open_sagas()}"))
        return found

    async def wait_for_recovery(self) -> None:
        """Return at once, because `run` has already waited for the end of all sagas."""

    async def wait_for_operator(self, last: str) -> None:
        """Let the operator end the sagas up to this one, and return once they have."""
        names = {saga.name for saga in self.scenario.first.sagas if saga.name <= last}
        self._awaited |= names
        await self._read_sagas()
        while names.intersection(self._list_open_sagas()):  # noqa: ASYNC110  (polls the ledger)
            await asyncio.sleep(_POLL_SECONDS)

    async def audit_ledger(self) -> None:
        """Compare the ledger with the provider and with its journal, and look for plain text."""
        self._views.clear()
        await self._read_sagas()
        for saga in self.scenario.sagas if self._have_all_closed else ():
            view, end = self._views.get(saga.name), self._ends[saga.name]
            await self._audit_step_alerts(view)
            self._contradictions += compare_steps(self.provider, saga, view)
            if self._operators[saga.name].read_end(view) != end:
                self._contradict(Rule.LEDGER_DISAGREES, f"{saga.name} was {end}, and has changed since")
        for difference in await self._servers.verify_journals(f"{self.scenario.name}-"):
            self._contradict(Rule.LEDGER_DISAGREES, f"journal: {difference}")
        if self.scenario.is_encrypted:
            await self._audit_encryption()

    async def _audit_encryption(self) -> None:
        rows = await self._servers.dump_rows(f"{self.scenario.name}-")
        self._contradictions += find_plain_text("the ledger", rows)
        others = [self._first.id, *map(reconciliation_id, self._saga_ids.values())]
        for handle in (*self._runs, *map(self._client.get_workflow_handle, others)):
            with ignore_closed_workflow():  # most sagas have no reconciliation
                events = [event.SerializeToString() async for event in handle.fetch_history_events()]
                self._contradictions += find_plain_text(f"the history of {handle.id}", events)

    def _contradict(self, rule: Rule, message: str) -> None:
        if (violation := Violation(rule, message)) not in self._contradictions:
            self._contradictions.append(violation)

    def _note_saga_ids(self, handle: Handle, program: Program) -> None:
        """A generated key is not known in advance, so `_read_sagas` recognizes each saga by its requests."""

    def _list_open_sagas(self) -> list[str]:
        return [name for name, view in self._views.items() if not self._operators[name].read_end(view)]

    async def _read_sagas(self) -> None:
        async with self._reading:
            ended = {self._saga_ids[name] for name in self._views.keys() - self._list_open_sagas()}
            for saga_id in {*await self._servers.list_sagas(f"{self.scenario.name}-")} - ended:
                view = await self._servers.fetch_saga(saga_id)
                assert view
                steps = {row.key: step for row in view.effects for step in find_step_names(row.request)}
                self.provider.step_names |= steps
                for name in {step.rpartition("-")[0] for step in steps.values()}:
                    if self._saga_ids.setdefault(name, saga_id) == saga_id:
                        self._views[name] = view
                    else:
                        self._contradict(Rule.DUPLICATE, f"{name} ran again as {saga_id}")

    async def _play(self) -> None:
        await self._start_first()
        async with asyncio.TaskGroup() as tasks:
            workflows = [tasks.create_task(self._finish_first()), tasks.create_task(self._run_second())]
            while True:
                have_closed = all(task.done() for task in workflows)
                await self._read_sagas()
                if have_closed and not self._list_open_sagas():
                    break
                if self.scenario.neighbour != "restart" and self.provider.effects:
                    self.neighbour_may_start.set()
                if await self._attend_to_open_sagas():
                    workflows.append(tasks.create_task(self._finish_first()))
                await asyncio.sleep(_POLL_SECONDS)
        for saga in self.scenario.sagas:
            self._record_end(saga)
        self.provider.interrupt = None
        await (self._interruption or self._cause_outage())
        self._have_all_closed = True

    async def _attend_to_open_sagas(self) -> bool:
        """Return True if the operator has reset the first workflow."""
        for saga in (saga for saga in self.scenario.sagas if saga.name in self._list_open_sagas()):
            view, operator = self._views[saga.name], self._operators[saga.name]
            if not view.pivot:
                if view.state is not SagaState.OPEN:
                    await operator.decide(view)
                continue
            operator.can_reset = self._has_first_closed and saga in self.scenario.first.sagas
            if view.has_stopped and not self._is_due(saga):
                continue
            if (
                saga.name in self.provider.resumed.keys() - self._warned_of_undo
                and has_run_without_undone_step(self.provider, saga, view, self.provider.resumed[saga.name])
            ):
                self._contradict(
                    Rule.WRONG_OUTCOME, f"{saga.name} went on without an undone step, and without a warning"
                )
            if await operator.decide_forward(view, is_closed=view.has_stopped) and await self._resume(saga):
                return True
        return False

    def _is_due(self, saga: SagaProgram) -> bool:
        waited = time.monotonic() - self._stopped_at.setdefault(saga.name, time.monotonic())
        if saga.name in self._awaited or saga not in self.scenario.first.sagas:
            return True
        if self.scenario.locking:
            return waited > _PATIENCE_SECONDS
        if not self._has_first_closed:
            del self._stopped_at[saga.name]
        return self._has_first_closed and (not self.scenario.second or waited > _PATIENCE_SECONDS)

    async def _resume(self, saga: SagaProgram) -> bool:
        """Return whether the workflow was reset. The command must accept a lone saga that was merely stopped."""
        scenario, operator = self.scenario, self._operators[saga.name]
        is_simple = scenario.sagas == [saga] and scenario.first.shape == "sequence" and not self._was_reset
        is_simple &= (
            all(step.has_lookup and not step.has_faults for step in saga.steps) and not operator.has_rejected
        )
        self.provider.interrupt = None
        plan = await operator.resume_workflow(self._saga_ids[saga.name])
        self._note_disruption("resumed workflow" if plan else "refused resume")
        if not plan:
            if is_simple and saga.is_repeatable and operator.refusal:
                self._contradict(Rule.WRONG_OUTCOME, operator.refusal)
            return False
        self._was_reset, self._has_first_closed = True, False
        self._awaited.clear()
        self._stopped_at.clear()
        self._limits.pop(saga.name, None)
        self._warned_of_undo.discard(saga.name)
        if plan.recomputed_steps and any(step.has_random_argument for step in saga.steps):
            self._limits[saga.name] = Exemption.RECOMPUTED_ARGUMENT
        if any("was undone" in warning for warning in plan.warnings):
            self._warned_of_undo.add(saga.name)
        can_fail = any(step.undo_faults or can_reject_retry(step) for step in saga.steps)
        if saga.can_commit and not can_fail:
            self._promised.add(saga.name)
        else:
            self._promised.discard(saga.name)
        return True

    def _observe(self, outcomes: dict[str, Outcome]) -> None:
        position = self.provider.append_log(f"outcomes: {outcomes}")
        self.observations |= {saga: Observation(outcome, position) for saga, outcome in outcomes.items()}
        self.provider.reported_commits |= {saga for saga in outcomes if outcomes[saga] == "committed"}

    def _interpret_failure(self, saga: SagaProgram, error: BaseException) -> Outcome:
        """A reset terminates a run of the first workflow, so `_check_failure` judges only its last."""
        if saga not in self.scenario.first.sagas:
            self._contradict(Rule.WRONG_OUTCOME, f"the neighbour has ended with {error!r}")
        return "unknown"

    def _check_failure(self, error: BaseException | None) -> None:
        """The workflow catches the failure of each saga, and neither `keep` nor `undo` may stop it."""
        if error and self.scenario.interruption not in ("cancel", "terminate"):
            self._contradict(Rule.WRONG_OUTCOME, f"the workflow has ended with {error!r}")

    def _record_end(self, saga: SagaProgram) -> None:
        """After a reset, a block can fail although an earlier run has committed its saga."""
        name, provider = saga.name, self.provider
        end = self._operators[name].read_end(self._views.get(name))
        assert end
        self._ends[name] = end
        kind = (
            "a key" if saga.key else "a generated key" if "~+" in self._saga_ids.get(name, "") else "no key"
        )
        self.disruptions[f"{end} with {kind}" if name in self._views else "never begun"] += 1
        if name in provider.reported_commits and end != "committed":
            self._contradict(Rule.WRONG_OUTCOME, f"the workflow has committed {name}, which is {end}")
        if name in self._promised and name in provider.finished and not self._operators[name].has_rejected:
            if limit := self._limits.get(name):
                limit.excuse(self.scenario.name)
            else:
                self._contradict(Rule.WRONG_OUTCOME, f"{name} was resumed, but was then unfinished again")
        seen = self.observations[name]
        if seen.outcome == "undone" and not (self._was_reset and end == "committed"):
            steps = {step.name for step in saga.steps} - provider.waived
            for effect in (each for each in provider.effects if each.call.step in steps):
                if (effect.removed_at or seen.at + 1) > seen.at:
                    self._contradict(
                        Rule.FALSE_CLEAN, f"{effect.call.step} remained after the outcome undone"
                    )
