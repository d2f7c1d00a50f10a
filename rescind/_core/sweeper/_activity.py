"""The sweep activity: checks the workflow of each open saga and recovers abandoned sagas."""

from __future__ import annotations

import asyncio
import logging
import random
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from typing import TypeVar

from temporalio import activity
from temporalio.client import Client
from temporalio.service import RPCError

from rescind._core._timings import TIMINGS
from rescind._core.alerts._dispatch import SweepAlertInput
from rescind._core.alerts._models import (
    Alert,
    AlertConfig,
    SweepFinding,
    choose_final_limit,
    redact_alert,
)
from rescind._core.failover._restore_check import derive_expected_count
from rescind._core.ledger._errors import LedgerBehind, LedgerKeyUnavailable, LedgerUnavailable
from rescind._core.ledger._recovery import Unfinished
from rescind._core.ledger._report import strip_namespace
from rescind._core.protocol._formatting import quote_text
from rescind._core.protocol._states import SagaState
from rescind._core.protocol._system_workflows import reconciliation_id, undo_id
from rescind._core.sweeper import _findings as _sweep_alerts
from rescind._core.sweeper._progress import ProgressCheck
from rescind._core.sweeper._workflow import SweepInput, SweepResult
from rescind._core.temporal_reads._known_owners import KnownOwners
from rescind._core.temporal_reads._workflow_status import (
    OwnerWorkflowStatus,
    SagaWorkflowState,
    describe_workflow_or_none,
    is_run_open,
)
from rescind._core.worker._failures import truncated_message
from rescind._core.worker._outage_log import OUTAGE_STATUSES
from rescind._core.worker._runtime import WorkerRuntime
from rescind._core.worker._start_recovery import RecoveryOutcome, SagaRecovery

T = TypeVar("T")
_Owners = Mapping[Unfinished, OwnerWorkflowStatus]

_MAX_CONCURRENT_RPCS = 10

_MAX_LISTED_SAGAS = 50

_SWEEP_TIME_BUDGET = timedelta(minutes=4)
"""A sweep starts no new page after this long, because its activity times out after five minutes."""


def _is_transient(error: Exception) -> bool:
    return (isinstance(error, LedgerUnavailable) and not isinstance(error, LedgerKeyUnavailable)) or (
        isinstance(error, RPCError) and error.status in OUTAGE_STATUSES
    )


def _list_gone(owners: _Owners) -> list[Unfinished]:
    return [saga for saga, owner in owners.items() if owner.state is SagaWorkflowState.GONE]


def _can_postpone(saga: Unfinished, owner: OwnerWorkflowStatus) -> bool:
    """Return whether the saga has nothing to undo now, and its check takes further requests."""
    if owner.run is None:
        return False
    if owner.state is not SagaWorkflowState.RUNNING:
        return owner.is_unchanged if saga.pivot else bool(saga.needs_person and not saga.undoable)
    run = owner.run.raw_description
    is_retrying = run.pending_workflow_task.attempt > 1 or any(
        each.attempt > 1 for each in run.pending_activities
    )
    return bool(is_retrying or run.pending_children or saga.is_stalled or saga.needs_person)


def _is_reconciliation_overdue(saga: Unfinished) -> bool:
    """Return whether a running workflow has had time to start the reconciliation that its saga needs.

    A rollback starts it only at its end, which a slow compensation can put off for hours. So once a step has been stuck
    for 30 seconds, the next sweep starts the reconciliation, which sends the alert. A conflict with a saga that is
    still running gets five minutes instead, because it can clear without an operator.
    """
    limit = TIMINGS.own_reconciliation_seconds
    if saga.escalation_age is not None and saga.escalation_age > limit:
        return True
    has_unwound = saga.state is SagaState.UNWINDING and not saga.undoable
    has_ended = not saga.epoch and (has_unwound or saga.state in (SagaState.SEALED, SagaState.COMMITTED))
    return bool((has_ended or saga.pivot) and saga.needs_person and saga.quiet > limit)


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
    resumed: list[str] = field(default_factory=list[str])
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
        time_budget: timedelta = _SWEEP_TIME_BUDGET,
    ) -> None:
        self.runtime = runtime
        self.client = client
        self.params = params
        self.alerting = alerting
        self.tally = _SweepTally()
        self.sweep_count = 0
        self._recovery = SagaRecovery(client, runtime.ledger, params.sweeping.grace)
        self._began = time.monotonic()
        self._budget = time_budget.total_seconds()
        self._rpc_slots = asyncio.Semaphore(_MAX_CONCURRENT_RPCS)
        self._queries: list[asyncio.Task[None]] = []

    async def run(self) -> SweepResult:
        """Run the sweep. If the ledger is behind Temporal, only report that."""
        ledger = self.runtime.ledger
        namespace_id = self.runtime.namespace_id
        if self.params.is_count_unreadable:
            expected = await derive_expected_count(self.client, ledger, namespace_id)
            self.params = self.params.model_copy(update={"looks": expected})
        if self.params.can_alert_by_kind and self.params.incidents is None:
            incidents = await _sweep_alerts.recall_incidents(self.client, self.alerting.pace)
            self.params = self.params.model_copy(update={"incidents": incidents})
        params = self.params
        try:
            self.sweep_count = await ledger.compare(namespace_id, params.looks, is_look=True)
        except LedgerBehind as error:
            return self._skip_sweep(_sweep_alerts.ledger_behind_finding(error))
        if (status := await self.runtime.ledger.watch_timeline(self.runtime.namespace_id)).is_paused:
            is_slow = status.paused_seconds > TIMINGS.max_repair_seconds
            return self._skip_sweep(
                _sweep_alerts.slow_repair_finding(status.paused_seconds) if is_slow else None
            )
        try:
            next_after = await self._sweep_pages(params.after)
            await asyncio.gather(*self._queries)
        finally:
            for task in self._queries:
                task.cancel()
            await asyncio.gather(*self._queries, return_exceptions=True)
        await self.runtime.ledger.clear_stalls(self.tally.resumed)
        if self.tally.too_many_gone:
            self.tally.findings.append(
                _sweep_alerts.missing_workflows_finding(self.tally.gone, self.tally.scanned)
            )
        self.tally.findings += _sweep_alerts.unswept_namespace_findings(
            await self.runtime.ledger.unattended(self.runtime.namespace_id, TIMINGS.unswept_namespace_age)
        )
        return self._add_alert_state(self._build_result(next_after), is_pass_complete=not next_after)

    def _skip_sweep(self, finding: SweepFinding | None) -> SweepResult:
        """End the sweep without acting on a ledger that may lack writes, preserving Temporal's count."""
        self.tally.findings += [finding] if finding else []
        result = SweepResult(looks=self.params.looks or 0, next_after=self.params.after)
        return self._add_alert_state(result, is_pass_complete=False)

    async def _sweep_pages(self, after: str) -> str:
        """Sweep pages until none remain or time runs out. Return the cursor for the next sweep.

        During an outage, the checks of page 1 must not delay the undo of a terminated saga on page 6. So the sagas that
        already wait for something are postponed until all pages have been read, or half of the time has passed.
        """
        ledger = self.runtime.ledger
        limit = self.params.sweeping.limit
        postponed: dict[str, list[Unfinished]] = {}  # by the cursor that follows their page
        while True:
            page = await ledger.sweep(self.runtime.namespace_id, limit, after=after)
            after = page[-1].saga if len(page) == limit else ""
            if waiting := await self._sweep_page(page, is_last=not after):
                postponed[after] = waiting
            if not after or self._has_used(0.5 if postponed else 1):
                break
        for cursor, waiting in postponed.items():
            reader, owners = await self._describe(await ledger.look_again(saga.saga for saga in waiting))
            await self._handle_page(reader, owners, _list_gone(owners))  # only a whole page can judge those
            if self._has_used(1):
                return cursor
        return after

    def _has_used(self, share: float) -> bool:
        return time.monotonic() - self._began >= share * self._budget

    async def _describe(self, page: Sequence[Unfinished]) -> tuple[KnownOwners, _Owners]:
        reader = await KnownOwners.load(self.client, self.runtime.ledger, [saga.saga for saga in page])
        return reader, await self._map_concurrently(
            partial(self._recovery.describe_owner, reader=reader), page
        )

    async def _sweep_page(self, page: Sequence[Unfinished], *, is_last: bool) -> list[Unfinished]:
        """Return the sagas whose check is postponed."""
        reader, owners = await self._describe(page)
        tally = self.tally
        gone = _list_gone(owners)
        tally.scanned += len(page)
        tally.gone += [strip_namespace(saga.saga) for saga in gone]
        tally.too_many_gone = tally.too_many_gone or self._has_too_many_gone(len(gone), len(page))
        waiting = [saga for saga, owner in owners.items() if not is_last and _can_postpone(saga, owner)]
        await self._handle_page(reader, owners, {*waiting, *(gone if tally.too_many_gone else ())})
        return waiting

    async def _handle_page(
        self, reader: KnownOwners, owners: _Owners, skipped: Collection[Unfinished]
    ) -> None:
        """Handle what the descriptions settle. Queries run in the background, so that no recovery waits for them."""
        unconfirmed = [saga for saga, owner in owners.items() if owner.is_unconfirmed and saga not in skipped]
        await self._handle_sagas(reader, owners, {*unconfirmed, *skipped})
        self._queries.append(asyncio.create_task(self._query_and_handle(reader, unconfirmed)))

    async def _query_and_handle(self, reader: KnownOwners, sagas: list[Unfinished]) -> None:
        """A task queue may run out of time, so each sweep asks its workflows in another order."""
        ask = partial(self._recovery.confirm_owner, reader=reader)
        random.shuffle(sagas)
        await self._handle_sagas(reader, await self._map_concurrently(ask, sagas, needs_slot=False), ())

    def _has_too_many_gone(self, gone: int, total: int) -> bool:
        return gone > self.params.sweeping.many_gone and gone > total / 2

    async def _handle_sagas(
        self, reader: KnownOwners, owners: _Owners, skipped: Collection[Unfinished]
    ) -> None:
        """Reload and handle each saga, because its workflow may have advanced after the page was read."""
        by_id = {saga.saga: saga for saga in owners if saga not in skipped}
        running = [saga for saga in by_id.values() if owners[saga].state is SagaWorkflowState.RUNNING]
        closed = by_id.keys() - {saga.saga for saga in running}

        async def handle(current: Unfinished) -> None:
            saga = by_id[current.saga]
            if current.epoch == saga.epoch:  # otherwise it was just claimed; leave it to the next sweep
                handler = self._handle_closed if saga.saga in closed else self._handle_running
                finding = await handler(current, owners[saga])
                # An unfinished saga keeps its stall, unless its workflow says that it has continued.
                if finding or not (current.pivot and (saga.saga in closed or owners[saga].is_unconfirmed)):
                    await self._record_finding(current, finding)
                if not current.epoch and (current.pivot or is_run_open(owners[saga].run)):
                    await reader.remember(strip_namespace(saga.saga), owners[saga])

        rows = await self.runtime.ledger.look_again(closed) if closed else []
        rows.sort(key=lambda row: _can_postpone(row, owners[by_id[row.saga]]))
        await self._map_concurrently(handle, rows)
        await self._map_concurrently(handle, running)

    async def _map_concurrently(
        self,
        work: Callable[[Unfinished], Awaitable[T]],
        sagas: Sequence[Unfinished],
        *,
        needs_slot: bool = True,
    ) -> dict[Unfinished, T]:
        """Run `work` on each saga with bounded concurrency and return the successful results.

        If there are several sagas and all fail transiently, a server is down: raise, so that the sweep is retried.
        """

        async def limited(saga: Unfinished) -> T:
            async with self._rpc_slots if needs_slot else nullcontext():
                return await work(saga)

        results = await asyncio.gather(*map(limited, sagas), return_exceptions=True)
        by_saga = list(zip(sagas, results, strict=True))
        failed = {saga: result for saga, result in by_saga if isinstance(result, Exception)}
        if len(failed) > 1 and len(failed) == len(sagas) and all(map(_is_transient, failed.values())):
            raise next(iter(failed.values()))
        if waiting := [error for error in failed.values() if _is_transient(error)]:  # one line for an outage
            cause = truncated_message(waiting[0])
            activity.logger.warning(
                f"the sweeper leaves {len(waiting)} of its sagas to the next sweep: {cause}"
            )
        for saga, error in failed.items():
            self._record_failure(saga, error)
        return {saga: result for saga, result in by_saga if not isinstance(result, BaseException)}

    def _record_failure(self, saga: Unfinished, error: Exception) -> None:
        """Leave a saga to the next sweep, and add a finding unless the error is transient."""
        name = strip_namespace(saga.saga)
        if not _is_transient(error):
            activity.logger.error(f"the sweeper could not process {name}: {truncated_message(error)}")
            self.tally.findings.append(_sweep_alerts.sweep_error_finding(name, truncated_message(error)))

    async def _record_finding(self, saga: Unfinished, finding: SweepFinding | None) -> None:
        """Add a saga's finding to the alert and to the list of `rescind unresolved`, or withdraw an earlier one."""
        ledger = self.runtime.ledger
        if finding is None and saga.is_stalled and saga.pivot:
            # A reset has continued the saga. If it stops again at once, that stall must stay.
            if all(now.quiet >= saga.quiet for now in await ledger.look_again([saga.saga])):
                await ledger.clear_stalls([saga.saga])
        elif finding is None and saga.is_stalled:
            self.tally.resumed.append(saga.saga)
        if finding is None:
            return
        kind = finding.key.partition("/")[0]
        self.tally.findings.append(finding)
        self.tally.stalled += [strip_namespace(saga.saga)] if kind == "stalled" else []
        # A stall lasts until the next progress, so one that the saga has overtaken during the check must not be stored.
        if all(now.since_progress >= saga.since_progress for now in await ledger.look_again([saga.saga])):
            await ledger.record_stall(
                saga.saga, kind=kind, problem=quote_text(finding.what), action=finding.to_do
            )

    async def _handle_running(self, saga: Unfinished, owner: OwnerWorkflowStatus) -> SweepFinding | None:
        self.tally.running += 1
        if _is_reconciliation_overdue(saga):
            self._count_outcome(saga, await self._recovery.ensure_reconciliation(saga, owner))
        return await ProgressCheck(self.client, self.runtime.ledger, self.params.sweeping, saga).find_stall(
            owner.run, self._recovery.reconciliations.pop(saga.saga, None)
        )

    async def _handle_closed(self, saga: Unfinished, owner: OwnerWorkflowStatus) -> SweepFinding | None:
        name = strip_namespace(saga.saga)
        outcome = await self._recovery.recover(saga, owner)
        self._count_outcome(saga, outcome)
        match outcome:
            case RecoveryOutcome.SEAL_LOST:
                return _sweep_alerts.lost_seal_finding(name, saga.undoable)
            case RecoveryOutcome.SEALED_AND_GONE:
                return _sweep_alerts.sealed_orphan_finding(name)
            case RecoveryOutcome.UNDOING:
                activity.logger.warning(f"undoing saga {name}: its workflow is {owner.status_text}")
                workflow_id = undo_id(name)
            case RecoveryOutcome.UNCHANGED if saga.pivot and saga.in_flight:
                is_overdue = saga.since_progress >= self.params.sweeping.no_progress_after.total_seconds()
                return (
                    _sweep_alerts.stopped_during_call_finding(name, saga.pivot, saga.in_flight)
                    if is_overdue
                    else None
                )
            case RecoveryOutcome.UNCHANGED if saga.needs_person or saga.pivot:
                workflow_id = reconciliation_id(name)
            case _:
                return None
        run = self._recovery.reconciliations.pop(saga.saga, None) or await describe_workflow_or_none(
            self.client, workflow_id
        )
        return await ProgressCheck(self.client, self.runtime.ledger, self.params.sweeping, saga).find_stall(
            run
        )

    def _count_outcome(self, saga: Unfinished, outcome: RecoveryOutcome) -> None:
        self.tally.promoted += outcome is RecoveryOutcome.PROMOTED
        self.tally.closed += outcome is RecoveryOutcome.CLOSED
        if outcome is RecoveryOutcome.UNDOING:
            self.tally.undoing.append(strip_namespace(saga.saga))
        elif outcome is RecoveryOutcome.RECONCILING:
            self.tally.reconciling.append(strip_namespace(saga.saga))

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

    def _add_alert_state(self, result: SweepResult, *, is_pass_complete: bool) -> SweepResult:
        """Add the findings and the due alerts to the result. The empty kind stands for the shared incident."""
        params = self.params
        findings = self.tally.findings
        states = {"": params.asking, **(params.incidents or {})}
        alerts = dict[str, SweepAlertInput]()
        assigned = (
            _sweep_alerts.assign_findings(findings, states) if params.can_alert_by_kind else {"": findings}
        )
        for kind, found in assigned.items():
            # The incident's key is derived from this reference, also by an old worker that delivers the alert.
            sweeper = f"the sweeper of the namespace {self.client.namespace}" + (kind and f" ({kind})")
            previous = states.get(kind, _sweep_alerts.SweepAlertState())
            merged = previous.merge_findings(found, is_pass_complete=is_pass_complete)
            states[kind], alert = merged.take_due_alert(previous, sweeper, self.alerting.pace)
            if alert:
                alerts[kind] = self._log_and_address(alert)
        incidents = {kind: state for kind, state in states.items() if kind and state.open}
        update = {
            "questions": [finding.text for finding in findings[:_MAX_LISTED_SAGAS]],
            "asking": states[""],
            "ask": alerts.pop("", None),
            "incidents": incidents if params.can_alert_by_kind else None,
            "alerts": alerts,
        }
        return result.model_copy(update=update)

    def _log_and_address(self, alert: Alert) -> SweepAlertInput:
        alert = redact_alert(alert) if self.runtime.ledger.has_keys else alert
        pace = self.alerting.pace
        activity.logger.log(logging.ERROR if alert.number else logging.WARNING, alert.text)
        return SweepAlertInput(
            alert=alert,
            channels=[channel.name for channel in self.alerting.channels],
            limit=pace.alert_for if alert.number else choose_final_limit(pace),
        )
