"""The sweep activity: checks the workflow of each unfinished saga and recovers abandoned sagas."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import TypeVar

from temporalio import activity
from temporalio.client import Client, WorkflowExecutionStatus
from temporalio.service import RPCError, RPCStatusCode

from rescind.ledger import Claimed, LedgerBehind, LedgerUnavailable, TakenOver, Unfinished
from rescind.ledger._report import strip_namespace
from rescind.protocol._states import SagaState
from rescind.protocol._system_workflows import UndoSagaInput, reconciliation_id, undo_id
from rescind.reconciliation._alerts import AlertConfig, SweepFinding
from rescind.reconciliation._client import ensure_reconciliation
from rescind.recovery import _sweep_alerts
from rescind.recovery._sweep_workflow import SweepInput, SweepResult
from rescind.recovery._undo_workflow import start_undo
from rescind.worker._failures import truncated_message
from rescind.worker._runtime import WorkerRuntime
from rescind.worker._workflow_status import (
    OwnerWorkflowStatus,
    SagaWorkflowState,
    describe_owner_workflow,
    describe_workflow_or_none,
)

T = TypeVar("T")

_MAX_CONCURRENT_RPCS = 10

_MAX_LISTED_SAGAS = 50

_UNSWEPT_NAMESPACE_AGE = timedelta(hours=1)
"""Another namespace with unfinished sagas is reported if it has not been swept for this long."""

_SWEEP_TIME_BUDGET = timedelta(minutes=4)
"""A sweep starts no new page after this long, because its activity times out after five minutes."""

_SWEEPER_ACTOR_NAME = "the sweeper"

_TRANSIENT_RPC_STATUSES = (
    RPCStatusCode.UNAVAILABLE,
    RPCStatusCode.DEADLINE_EXCEEDED,
    RPCStatusCode.RESOURCE_EXHAUSTED,
    RPCStatusCode.CANCELLED,
)


def _is_transient(error: Exception) -> bool:
    return isinstance(error, LedgerUnavailable) or (
        isinstance(error, RPCError) and error.status in _TRANSIENT_RPC_STATUSES
    )


@dataclass(slots=True)
class _SweepTally:
    scanned: int = 0
    too_many_gone: bool = False
    gone: list[str] = field(default_factory=list[str])
    running: int = 0
    promoted: int = 0
    closed: int = 0
    undoing: list[str] = field(default_factory=list[str])
    reconciling: list[str] = field(default_factory=list[str])
    stalled: list[str] = field(default_factory=list[str])
    findings: list[SweepFinding] = field(default_factory=list[SweepFinding])


class Sweeper:
    """One paginated sweep of the unfinished sagas. A failure on one saga does not affect the others."""

    def __init__(
        self,
        runtime: WorkerRuntime,
        client: Client,
        params: SweepInput,
        alerting: AlertConfig,
        *,
        longest: timedelta = _SWEEP_TIME_BUDGET,
    ) -> None:
        self.runtime, self.client, self.params, self.alerting = runtime, client, params, alerting
        self.tally = _SweepTally()
        self.sweep_count = 0
        self._deadline = time.monotonic() + longest.total_seconds()
        self._rpc_slots = asyncio.Semaphore(_MAX_CONCURRENT_RPCS)

    async def run(self) -> SweepResult:
        """Run the sweep. If the ledger is behind Temporal, only report that."""
        params = self.params
        try:
            self.sweep_count = await self.runtime.ledger.compare(
                self.runtime.namespace_id, params.looks, is_look=True
            )
        except LedgerBehind as error:
            # Preserve Temporal's count.
            behind = SweepResult(looks=params.looks or 0, next_after=params.after)
            self.tally.findings.append(_sweep_alerts.ledger_behind_finding(error))
            return self._add_alert_state(behind, round_over=False)
        next_after = await self._sweep_pages(params.after)
        if self.tally.too_many_gone:
            self.tally.findings.append(
                _sweep_alerts.missing_workflows_finding(self.tally.gone, self.tally.scanned)
            )
        self.tally.findings += _sweep_alerts.unswept_namespace_findings(
            await self.runtime.ledger.unattended(self.runtime.namespace_id, _UNSWEPT_NAMESPACE_AGE)
        )
        return self._add_alert_state(self._build_result(next_after), round_over=not next_after)

    async def _sweep_pages(self, after: str) -> str:
        """Sweep pages until none remain or time runs out. Return the cursor for the next sweep."""
        limit = self.params.sweeping.limit
        while True:
            page = await self.runtime.ledger.sweep(self.runtime.namespace_id, limit, after=after)
            await self._sweep_page(page)
            if len(page) < limit:
                return ""
            after = page[-1].saga
            if time.monotonic() >= self._deadline:
                return after

    async def _sweep_page(self, page: Sequence[Unfinished]) -> None:
        tally = self.tally
        owners = await self._map_concurrently(self._describe_owner, page)
        gone = [saga for saga, owner in owners.items() if owner.state is SagaWorkflowState.GONE]
        tally.scanned += len(page)
        tally.gone += [strip_namespace(saga.saga) for saga in gone]
        tally.too_many_gone = tally.too_many_gone or self._has_too_many_gone(len(gone), len(page))
        await self._handle_sagas(owners, gone if tally.too_many_gone else [])

    def _has_too_many_gone(self, gone: int, total: int) -> bool:
        return gone > self.params.sweeping.many_gone and gone > total / 2

    async def _handle_sagas(
        self, owners: Mapping[Unfinished, OwnerWorkflowStatus], skipped: Sequence[Unfinished]
    ) -> None:
        """Reload and handle each saga, because its workflow may have advanced after the page was read."""
        closed: dict[str, tuple[Unfinished, OwnerWorkflowStatus]] = {}
        for saga, owner in owners.items():
            if owner.state is SagaWorkflowState.RUNNING:
                self._handle_running(saga, owner)
            elif saga not in skipped:
                closed[saga.saga] = saga, owner

        async def act(current: Unfinished) -> None:
            saga, owner = closed[current.saga]
            if current.epoch == saga.epoch:  # otherwise it was just claimed; leave it to the next sweep
                await self._handle_closed(current, owner)

        if closed:
            await self._map_concurrently(act, await self.runtime.ledger.look_again(closed))

    async def _map_concurrently(
        self, work: Callable[[Unfinished], Awaitable[T]], sagas: Sequence[Unfinished]
    ) -> dict[Unfinished, T]:
        """Run `work` on each saga with bounded concurrency and return the successful results.

        If there are several sagas and all fail transiently, a server is down: raise, so that the sweep is retried.
        """

        async def limited(saga: Unfinished) -> T:
            async with self._rpc_slots:
                return await work(saga)

        results = await asyncio.gather(*map(limited, sagas), return_exceptions=True)
        by_saga = list(zip(sagas, results, strict=True))
        failed = {saga: result for saga, result in by_saga if isinstance(result, Exception)}
        if len(failed) > 1 and len(failed) == len(sagas) and all(map(_is_transient, failed.values())):
            raise next(iter(failed.values()))
        for saga, error in failed.items():
            self._record_failure(saga, error)
        return {saga: result for saga, result in by_saga if not isinstance(result, BaseException)}

    def _record_failure(self, saga: Unfinished, error: Exception) -> None:
        """Leave a saga to the next sweep, and add a finding unless the error is transient."""
        name = strip_namespace(saga.saga)
        activity.logger.error("the sweeper could not process %s: %s", name, truncated_message(error))
        if not _is_transient(error):
            self.tally.findings.append(_sweep_alerts.sweep_error_finding(name, truncated_message(error)))

    async def _describe_owner(self, saga: Unfinished) -> OwnerWorkflowStatus:
        """Describe the saga's own workflow or, once the saga has been claimed, its undo workflow."""
        if not saga.epoch:
            return await describe_owner_workflow(self.client, strip_namespace(saga.saga))
        undo = await describe_workflow_or_none(self.client, undo_id(strip_namespace(saga.saga)))
        running = undo is not None and undo.status is WorkflowExecutionStatus.RUNNING
        if running:
            return OwnerWorkflowStatus(SagaWorkflowState.RUNNING, "being undone")
        previous = await describe_owner_workflow(self.client, strip_namespace(saga.saga))
        status = "closed, and an earlier undo did not finish"
        return OwnerWorkflowStatus(SagaWorkflowState.CLOSED, status, previous.task_queue)

    async def _handle_closed(self, saga: Unfinished, owner: OwnerWorkflowStatus) -> None:
        match owner.state:
            case SagaWorkflowState.COMPLETED:
                await self._handle_completed(saga, owner)
            case SagaWorkflowState.GONE:
                await self._handle_gone(saga, owner)
            case _:
                await self._recover_saga(saga, owner)

    def _handle_running(self, saga: Unfinished, owner: OwnerWorkflowStatus) -> None:
        self.tally.running += 1
        if owner.task_failures >= self.params.sweeping.stalled_after:
            self.tally.stalled.append(strip_namespace(saga.saga))
            finding = _sweep_alerts.stalled_workflow_finding(strip_namespace(saga.saga), owner.task_failures)
            self.tally.findings.append(finding)
        elif owner.blocked_reason:
            finding = _sweep_alerts.blocked_activity_finding(strip_namespace(saga.saga), owner.blocked_reason)
            self.tally.findings.append(finding)

    async def _handle_completed(self, saga: Unfinished, owner: OwnerWorkflowStatus) -> None:
        if saga.state is SagaState.SEALED:
            await self.runtime.ledger.promote(saga.saga)
            self.tally.promoted += 1
        elif saga.state is SagaState.OPEN and saga.undoable:
            self.tally.findings.append(
                _sweep_alerts.not_committed_finding(strip_namespace(saga.saga), saga.undoable)
            )
        else:
            await self._recover_saga(saga, owner)

    async def _handle_gone(self, saga: Unfinished, owner: OwnerWorkflowStatus) -> None:
        if saga.quiet < self.params.sweeping.grace.total_seconds():
            return
        if saga.state is SagaState.SEALED:
            self.tally.findings.append(_sweep_alerts.sealed_orphan_finding(strip_namespace(saga.saga)))
            return
        await self._recover_saga(saga, owner)

    async def _recover_saga(self, saga: Unfinished, owner: OwnerWorkflowStatus) -> None:
        """Undo the saga, reconcile it if only unresolved steps remain, or close it if nothing is outstanding."""
        if saga.undoable:
            await self._start_undo(saga, owner)
        elif saga.needs_person:
            await self._ensure_reconciliation(saga)
        else:
            await self._close_saga(saga, owner)

    async def _start_undo(self, saga: Unfinished, owner: OwnerWorkflowStatus) -> None:
        name = strip_namespace(saga.saga)
        reason = f"its workflow is {owner.status_text}"
        step_ids = tuple(key.removeprefix(f"{name}/") for key in saga.part)
        steps = step_ids if saga.state is SagaState.COMMITTED else None
        params = UndoSagaInput(
            saga=name, who=_SWEEPER_ACTOR_NAME, why=reason, steps=steps, task_queue=owner.task_queue
        )
        await start_undo(self.client, params, join=True)
        self.tally.undoing.append(name)
        activity.logger.warning("undoing saga %s: %s", name, reason)

    async def _ensure_reconciliation(self, saga: Unfinished) -> None:
        name = strip_namespace(saga.saga)
        existing = await describe_workflow_or_none(self.client, reconciliation_id(name))
        if existing is None or existing.status is not WorkflowExecutionStatus.RUNNING:
            await ensure_reconciliation(self.client, name)
            self.tally.reconciling.append(name)

    async def _close_saga(self, saga: Unfinished, owner: OwnerWorkflowStatus) -> None:
        try:
            reason = f"{_SWEEPER_ACTOR_NAME}: its workflow is {owner.status_text}, and no step is outstanding"
            workflow_id = undo_id(strip_namespace(saga.saga))
            claim = await self.runtime.ledger.claim(saga.saga, saga.epoch, workflow_id, why=reason)
            if isinstance(claim, Claimed):
                await self.runtime.ledger.unwind(saga.saga, claim.epoch)
                self.tally.closed += 1
        except TakenOver:
            return  # claimed after the page was read

    def _build_result(self, next_after: str) -> SweepResult:
        tally = self.tally
        return SweepResult(
            looks=self.sweep_count,
            next_after=next_after,
            looked_at=tally.scanned,
            running=tally.running,
            promoted=tally.promoted,
            closed=tally.closed,
            undoing=tally.undoing[:_MAX_LISTED_SAGAS],
            reconciling=tally.reconciling[:_MAX_LISTED_SAGAS],
            stalled=tally.stalled[:_MAX_LISTED_SAGAS],
        )

    def _add_alert_state(self, result: SweepResult, *, round_over: bool) -> SweepResult:
        """Add the findings and any due alert to the result. The alert is always logged too."""
        pace, previous, findings = self.alerting.pace, self.params.asking, self.tally.findings
        sweeper = f"the sweeper of the namespace {self.client.namespace}"
        merged = previous.merge_findings(findings, round_over=round_over)
        alert_state, alert = merged.take_due_alert(previous, sweeper, pace)
        if alert is not None:
            activity.logger.log(logging.ERROR if alert.number else logging.WARNING, "%s", alert.text)
        channels = [channel.name for channel in self.alerting.channels]
        update = {
            "questions": [finding.text for finding in findings[:_MAX_LISTED_SAGAS]],
            "asking": alert_state,
            "ask": alert
            and _sweep_alerts.SweepAlertInput(alert=alert, channels=channels, limit=pace.alert_for),
        }
        return result.model_copy(update=update)
