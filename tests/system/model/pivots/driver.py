"""Plays a scenario with a pivot, until its saga is committed, undone or kept."""

import asyncio
import re
from collections.abc import Iterator
from datetime import datetime
from typing import Any

from temporalio.api.history.v1 import HistoryEvent
from temporalio.client import Client

from rescind import RecordState
from rescind._core.approvals._payloads import REQUEST_APPROVAL_ACTIVITY, REQUEST_DECISION_ACTIVITY
from rescind._core.contract._sentences import NOT_STARTED_MARK
from rescind._core.ledger._views import SagaView
from tests.support.exemptions import Exemption
from tests.system.model.driver import Driver, Servers
from tests.system.model.oracle import PENDING_RULES, Observation, Rule, Violation
from tests.system.model.pivots.oracle import End, can_fail_in_part, can_reject_retry, find_pivot_violations
from tests.system.model.pivots.simulated_operator import PivotOperator
from tests.system.model.provider import Provider
from tests.system.model.scenarios import Outcome, SagaProgram, Scenario, find_step_names

_POLL_SECONDS = 0.5
_VERIFY_SECONDS = 60
"""The manual's default for `verify_within`."""


def _may_stop_saga(event: HistoryEvent) -> bool:
    """A reset to after a cancellation, or after the request that an operator rejected, would replay that too."""
    activity = event.activity_task_scheduled_event_attributes.activity_type.name
    is_cancellation = event.HasField("workflow_execution_cancel_requested_event_attributes")
    return is_cancellation or activity in (REQUEST_APPROVAL_ACTIVITY.name, REQUEST_DECISION_ACTIVITY.name)


def compare_steps(provider: Provider, saga: SagaProgram, view: SagaView | None) -> Iterator[Violation]:
    """Compare the rows of a saga that has ended with the provider."""
    for step in (step.name for step in saga.steps):
        states = [row.state for row in (view.effects if view else ()) if step in find_step_names(row.request)]
        applied, is_live = states.count(RecordState.APPLIED), bool(provider.get_live_effect(step))
        may_remain = applied or RecordState.RESOLVED in states or provider.is_listed_manual_work(step)
        if applied > is_live or (is_live and not may_remain):
            yield Violation(Rule.LEDGER_DISAGREES, f"{step} has the rows {states}, and is live: {is_live}")


def _list_undone_alternatives(provider: Provider, saga: SagaProgram, until: int) -> set[str]:
    """Return the steps that were undone by that position of the log, and that another run might keep."""
    groups = (group for group in saga.groups if group.kind == "alternative")
    undone = {step.name for group in groups for step in group.steps if step not in group.fallback}
    undone &= {each.call.step for each in provider.effects if 0 < (each.removed_at or 0) <= until}
    return undone - {each.call.step for each in provider.live_effects}


def has_run_without_undone_step(provider: Provider, saga: SagaProgram, view: SagaView, reset_at: int) -> bool:
    """Return whether a run has applied later steps while it relied on one that a savepoint undid before its reset.

    The stored report has the run's own view of its steps, and its error even if the workflow has caught that.
    """
    report: Any = view.report
    if not report or "was not sealed" not in str(report["error"]):
        return False
    applied = tuple(f"/{step['step']}" for step in report["steps"] if step["state"] == "applied")
    relied_on = find_step_names([row.request for row in view.effects if row.key.endswith(applied)])
    later = {each.call.step for each in provider.live_effects if each.applied_at > reset_at}
    is_lacking = not _list_undone_alternatives(provider, saga, reset_at).isdisjoint(relied_on)
    return is_lacking and any(step.name in later for step in saga.steps)


def has_refused_undo(provider: Provider, view: SagaView) -> bool:
    """Return whether an approved step cannot be called again, because the provider refuses to undo its first call.

    An effect that was confirmed before the operator's decision needs neither that undo nor another call.
    """
    stuck = find_step_names([row.request for row in view.effects if row.state is RecordState.STUCK])
    for name in provider.unblocked.intersection(stuck):
        step, effect = provider.scenario.steps[name], provider.get_live_effect(name)
        was_refused = "error" in step.undo_faults and provider.calls["remove", name]
        was_incomplete = effect and not 0 < effect.confirmed_at <= provider.decided[name]
        if was_refused and was_incomplete and can_fail_in_part(step):
            return True
    return False


def has_met_unfinished_undo(provider: Provider, view: SagaView) -> bool:
    """Return whether the last run could not start an approved step, because an earlier run had begun to undo it.

    That undo precedes the step's second call. It becomes stuck when the saga stops, so a further reset fails too.
    """
    report: Any = view.report or {"error": None}
    for row in view.effects:
        is_approved = not provider.unblocked.isdisjoint(find_step_names(row.request))
        step = re.escape(row.key.rpartition("/")[2])
        refusal = rf"(?<!\w){step}{NOT_STARTED_MARK}the effect is fenced[^(]*\(state: (undoing|stuck)\)"
        if is_approved and re.search(refusal, str(report["error"])):
            return True
    return False


def has_unverified_rollback(provider: Provider, saga: SagaProgram, view: SagaView) -> bool:
    """Return whether a savepoint undid a remote step, whose lookup then timed out until `verify_within` had passed.

    That lookup needs a workflow for each run, which a busy machine can delay. The stored report must list the step as
    not undone. The cause comes from the journal, because a later lookup clears the row, although the block has ended.
    """
    report: Any = view.report or {"steps": []}
    left = tuple(f"/{step['step']}" for step in report["steps"] if step["state"] in ("stuck", "undoing"))
    steps = (step for group in saga.groups if group.is_savepoint for step in group.steps)
    undone = {step.name for step in steps if step.kind == "remote"} & provider.answered_undos
    keys = {row.key for row in view.effects if undone.intersection(find_step_names(row.request))}
    began: dict[str, datetime] = {}
    errors: dict[str, str] = {}
    for line in view.journal:
        body: Any = line.body
        if (key := body.get("key")) not in keys or not key.endswith(left):
            continue
        changes = body.get("effect") or {}
        errors[key] = changes.get("error", errors.get(key)) or ""
        if changes.get("state") == "undoing":
            began.setdefault(key, line.at)
        is_overdue = (line.at - began.get(key, line.at)).total_seconds() >= _VERIFY_SECONDS
        if changes.get("state") == "stuck" and is_overdue and "lookup failed: TimeoutError" in errors[key]:
            return True
    return False


class PivotDriver(Driver):
    """The operator also attends to a running workflow. Without an alert they do nothing, and the scenario stalls."""

    operator: PivotOperator

    def __init__(self, client: Client, scenario: Scenario, servers: Servers) -> None:
        super().__init__(client, scenario, servers)
        [self._saga] = scenario.sagas
        self.operator = PivotOperator(client, self.provider, self._saga)
        self._end: End | None = None
        self._excused_interruptions = 0

    def judge(self) -> list[Violation]:
        """Return the current violations."""
        found = self._contradictions + find_pivot_violations(self.provider, self._saga, self._end)
        if not self._have_all_closed:
            found += [
                Violation(Rule.UNREPORTED, f"no alert reports {each}") for each in self.operator.unreported
            ]
            found.append(Violation(Rule.STALL, "the saga has not ended"))
        return found

    async def wait_for_recovery(self) -> None:
        """Return at once, because `run` has already waited for the saga's end."""

    async def audit_ledger(self) -> None:
        """Compare the ledger with the provider and with its journal."""
        view = await self._fetch_saga()
        listed = [row for row in view.effects if row.is_unrepeated] if view else []
        self.provider.step_names |= {row.key: name for row in listed for name in find_step_names(row.request)}
        await self._audit_step_alerts(view)
        if self._have_all_closed and self.operator.read_end(view) != self._end:
            self._contradict(Rule.LEDGER_DISAGREES, f"the saga was {self._end}, and has changed since")
        if self._have_all_closed:
            self._contradictions += compare_steps(self.provider, self._saga, view)
        for difference in await self._servers.verify_journals(f"{self.scenario.name}-"):
            self._contradict(Rule.LEDGER_DISAGREES, f"journal: {difference}")

    def _contradict(self, rule: Rule, message: str) -> None:
        self._contradictions.append(Violation(rule, message))

    async def _fetch_saga(self) -> SagaView | None:
        return await self._servers.fetch_saga(self._saga_ids[self._saga.name])

    async def _play(self) -> None:
        await self._start_first()
        await self._wait_until_closed()
        while not self._end:
            if any(violation.rule not in PENDING_RULES for violation in self.judge()):
                return
            await self._attend_to_closed_workflow()
        self._note_disruption(f"{self._end} with a pivot")
        if self.scenario.late_reset and self._end == "committed":
            await self._reset_and_wait()
            has_failed = self.observations[self._saga.name].outcome != "committed"
            if has_failed and self._saga.is_repeatable:
                self._contradict(Rule.WRONG_OUTCOME, "the saga was committed, but its reset has failed")
            elif has_failed:
                Exemption.RESET_DIVERGES.excuse(self.scenario.name)
        self.provider.interrupt = None
        await (self._interruption or self._cause_outage())
        self._have_all_closed = True

    async def _wait_until_closed(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            closing = tasks.create_task(self._finish_first())
            while (await asyncio.wait([closing], timeout=2 * _POLL_SECONDS))[1]:
                if (view := await self._fetch_saga()) and view.pivot:
                    await self.operator.decide_forward(view, is_closed=False)

    async def _attend_to_closed_workflow(self) -> None:
        view = await self._fetch_saga()
        self._end = self.operator.read_end(view)
        if self._end:
            self._check_outcome()
        if self._end or not view:
            return
        # Unlike `resume`, Temporal's own reset does not warn of an undone step, so the runbook forbids it then.
        self.operator.can_reset = not _list_undone_alternatives(
            self.provider, self._saga, len(self.provider.log)
        )
        if not view.pivot:
            await self.operator.decide(view)
        elif view.has_stopped and not self._has_cause_to_stop(view):
            self._contradict(
                Rule.WRONG_OUTCOME, "the saga is unfinished, although nothing has stopped its block"
            )
        elif await self.operator.decide_forward(view, is_closed=True):
            await self._reset_and_wait()
            return
        await asyncio.sleep(_POLL_SECONDS)

    def _has_cause_to_stop(self, view: SagaView) -> bool:
        """A reset must continue the saga. It does not repeat an interruption, but can repeat a failure."""
        assert self._saga.pivot
        is_interrupted = self._count_interruptions() > self._excused_interruptions
        has_failed = not self._saga.can_commit or can_reject_retry(self._saga.pivot)
        if is_interrupted or has_failed or self.operator.has_rejected:
            return True
        if has_refused_undo(self.provider, view):
            return True
        if self._was_reset and has_met_unfinished_undo(self.provider, view):
            return Exemption.INTERRUPTED_UNDO.excuse(self.scenario.name)
        is_unverified = has_unverified_rollback(self.provider, self._saga, view)
        return is_unverified and Exemption.UNVERIFIED_ROLLBACK.excuse(self.scenario.name)

    def _count_interruptions(self) -> int:
        return self.disruptions["cancel"] + self.disruptions["terminate"]

    async def _reset_and_wait(self) -> None:
        async with self._interrupting:
            self._excused_interruptions, self.operator.has_rejected = self._count_interruptions(), False
            self._has_first_closed = False
            await self._reset(before=_may_stop_saga)
        self._note_disruption("reset after the pivot")
        await self._wait_until_closed()

    def _observe(self, outcomes: dict[str, Outcome]) -> None:
        position = self.provider.append_log(f"outcomes: {outcomes}")
        self.observations[self._saga.name] = Observation(outcomes[self._saga.name], position)

    def _check_failure(self, error: BaseException | None) -> None:
        """Accept any failure, because `_check_outcome` and `_has_cause_to_stop` judge it."""

    def _check_outcome(self) -> None:
        """A reset that overtakes the commit can fail although the saga stays committed."""
        seen = self.observations[self._saga.name]
        if seen.outcome == "committed" != self._end:
            self._contradict(Rule.WRONG_OUTCOME, f"the workflow has committed, but the saga is {self._end}")
        if seen.outcome == "undone" and not (self._was_reset and self._end == "committed"):
            for effect in self.provider.effects:
                if (
                    effect.removed_at or seen.at + 1
                ) > seen.at and effect.call.step not in self.provider.waived:
                    self._contradict(
                        Rule.FALSE_CLEAN, f"{effect.call.step} remained after the outcome undone"
                    )
