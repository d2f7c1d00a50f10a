"""The sweep activity: checks the workflow of each open saga and recovers abandoned sagas.

`Sweeper.run` reads the ledger's unfinished sagas page by page, and asks Temporal for each saga's owner: its own
workflow or, once it has been claimed, its undo workflow. `SagaRecovery` handles a saga whose owner has closed, and
`ProgressCheck` looks for a stall. The findings, and the alerts that are due, go into the result, from which
`SweepWorkflow` sends the alerts.

An edit must keep these rules:

- No saga is touched while the ledger may lack writes, after a restore or during the repair of a failover.
- A saga is recovered from a row that was read after its owner was found closed. It may have committed in between.
- If Temporal knows too few of a page's workflows, it may be the wrong server. From then on, the sweep does not undo
  sagas whose workflow is unknown.

A saga's row has two ages in seconds. `quiet` counts from its last ledger activity, and `since_progress` from its last
change of state. A call that is retried therefore resets only `quiet`. An `epoch` above 0 means that it was claimed.
"""

import asyncio
import logging
import random
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial

from temporalio import activity
from temporalio.client import Client, WorkflowExecutionDescription
from temporalio.service import RPCError

from rescind._core._timings import TIMINGS
from rescind._core.alerts._dispatch import SweepAlertInput
from rescind._core.alerts._models import Alert, AlertConfig, SweepFinding, choose_final_limit, redact_alert
from rescind._core.failover._restore_check import derive_expected_count
from rescind._core.ledger._errors import LedgerBehind, LedgerKeyUnavailable, LedgerUnavailable
from rescind._core.ledger._recovery import Unfinished
from rescind._core.ledger._report import strip_namespace
from rescind._core.protocol._formatting import quote_text
from rescind._core.protocol._states import SagaState
from rescind._core.protocol._system_workflows import reconciliation_id, undo_id
from rescind._core.sweeper import _findings, _incidents
from rescind._core.sweeper._progress import ProgressCheck
from rescind._core.sweeper._workflow import SweepInput, SweepResult
from rescind._core.temporal_reads._known_owners import KnownOwners
from rescind._core.temporal_reads._workflow_status import (
    OwnerWorkflowStatus,
    SagaWorkflowState,
    describe_workflow_or_none,
    is_run_open,
)
from rescind._core.worker.coordination._shared_notices import send_due_digest
from rescind._core.worker.coordination._start_recovery import RecoveryOutcome, SagaRecovery
from rescind._core.worker.runtime._failures import truncated_message
from rescind._core.worker.runtime._outage_log import OUTAGE_STATUSES
from rescind._core.worker.runtime._runtime import WorkerRuntime

_Owners = Mapping[Unfinished, OwnerWorkflowStatus]

_MAX_CONCURRENT_RPCS = 10

_MAX_LISTED_SAGAS = 50

_SHARED_KIND = ""
"""Stands for the incident that all kinds of finding share in an old sweep's result. See `_incidents.py`."""

_SWEEP_TIME_BUDGET = timedelta(minutes=4)
"""A sweep starts no new page after this long, because its activity times out after five minutes."""


def _is_transient(error: Exception) -> bool:
    """Return whether an error is an outage of the ledger or of Temporal. A missing key needs an operator instead."""
    if isinstance(error, LedgerUnavailable):
        return not isinstance(error, LedgerKeyUnavailable)
    return isinstance(error, RPCError) and error.status in OUTAGE_STATUSES


def _list_gone(owners: _Owners) -> list[Unfinished]:
    """Return the sagas whose workflow is unknown to Temporal."""
    return [saga for saga, owner in owners.items() if owner.state is SagaWorkflowState.GONE]


def _can_postpone(saga: Unfinished, owner: OwnerWorkflowStatus) -> bool:
    """Return whether a saga can be checked after the others.

    That holds if it has nothing to undo now, but waits for something that takes further requests to examine. An example
    is a running workflow whose activity is being retried.
    """
    if owner.run is None:
        return False
    if owner.state is not SagaWorkflowState.RUNNING:
        if saga.pivot:
            return owner.is_unchanged
        return bool(saga.needs_person and not saga.undoable)
    if saga.is_stalled or saga.needs_person:
        return True
    run = owner.run.raw_description
    is_retrying = run.pending_workflow_task.attempt > 1 or any(
        each.attempt > 1 for each in run.pending_activities
    )
    return bool(is_retrying or run.pending_children)


def _is_reconciliation_overdue(saga: Unfinished) -> bool:
    """Return whether a running workflow has had time to start the reconciliation that its saga needs.

    A rollback starts it only at its end, which a slow compensation can put off for hours. So once a step has been stuck
    for 30 seconds, the next sweep starts the reconciliation, which sends the alert. A conflict with a saga that is
    still running gets five minutes instead, because it can clear without an operator.
    """
    limit = TIMINGS.own_reconciliation_seconds
    if saga.escalation_age is not None and saga.escalation_age > limit:
        return True
    if not (saga.needs_person or saga.waits_before_undo) or saga.quiet <= limit:
        return False
    if saga.pivot or saga.waits_before_undo:
        return True
    if saga.epoch:  # the saga has been claimed, so its own block no longer matters
        return False
    has_unwound = saga.state is SagaState.UNWINDING and not saga.undoable
    return has_unwound or saga.state in (SagaState.SEALED, SagaState.COMMITTED)


@dataclass(slots=True)
class _SweepTally:
    """What a sweep has seen so far. `SweepResult` describes the fields that it takes over.

    Attributes:
        too_many_gone: Whether Temporal knew too few of the workflows of some page. See `Sweeping.many_gone`.
        gone: The sagas whose workflow is unknown to Temporal.
        resumed: The ledger IDs of the sagas whose recorded stall has ended.
    """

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
    """One paginated sweep of the unfinished sagas. A failure on one saga does not affect the others.

    `_recovery` leaves the description of an open reconciliation in its `reconciliations`. `_handle_running` and
    `_handle_closed` take it out again, which saves a request to Temporal.
    """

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
        await self._restore_missing_input()
        try:
            self.sweep_count = await ledger.compare(namespace_id, self.params.looks, is_look=True)
        except LedgerBehind as error:
            return self._skip_sweep(_findings.ledger_behind_finding(error))
        timeline = await ledger.watch_timeline(self.runtime.namespace_id)
        if timeline.is_paused:
            is_slow = timeline.paused_seconds > TIMINGS.max_repair_seconds
            return self._skip_sweep(
                _findings.slow_repair_finding(timeline.paused_seconds) if is_slow else None
            )
        try:
            next_after = await self._sweep_pages(self.params.after)
            await asyncio.gather(*self._queries)
        finally:
            for task in self._queries:
                task.cancel()
            await asyncio.gather(*self._queries, return_exceptions=True)
        await self.runtime.ledger.clear_stalls(self.tally.resumed)
        await send_due_digest(self.client, self.runtime)
        if self.tally.too_many_gone:
            self.tally.findings.append(
                _findings.missing_workflows_finding(self.tally.gone, self.tally.scanned)
            )
        self.tally.findings += _findings.unswept_namespace_findings(
            await self.runtime.ledger.unattended(self.runtime.namespace_id, TIMINGS.unswept_namespace_age)
        )
        return self._add_alert_state(self._build_result(next_after), is_pass_complete=not next_after)

    async def _restore_missing_input(self) -> None:
        """Rebuild what the previous sweep's result does not record, or what a changed codec has made unreadable."""
        if self.params.is_count_unreadable:
            expected = await derive_expected_count(
                self.client, self.runtime.ledger, self.runtime.namespace_id
            )
            self.params = self.params.model_copy(update={"looks": expected})
        if self.params.incidents is None:
            incidents = await _incidents.recall_incidents(self.client, self.alerting.pace)
            self.params = self.params.model_copy(update={"incidents": incidents})

    def _skip_sweep(self, finding: SweepFinding | None) -> SweepResult:
        """End the sweep without acting on a ledger that may lack writes, preserving Temporal's count."""
        if finding:
            self.tally.findings.append(finding)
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
            # A workflow that has vanished since is left to the next sweep, because `many_gone` needs a whole page.
            await self._handle_page(reader, owners, skipped=_list_gone(owners))
            if self._has_used(1):
                return cursor
        return after

    def _has_used(self, share: float) -> bool:
        """Return whether this share of the sweep's time budget has passed."""
        return time.monotonic() - self._began >= share * self._budget

    async def _describe(self, page: Sequence[Unfinished]) -> tuple[KnownOwners, _Owners]:
        """Return the owner of each saga that could be described, and the reader that caches those descriptions."""
        reader = await KnownOwners.load(self.client, self.runtime.ledger, [saga.saga for saga in page])
        owners = await self._map_concurrently(partial(self._recovery.describe_owner, reader=reader), page)
        return reader, owners

    async def _sweep_page(self, page: Sequence[Unfinished], *, is_last: bool) -> list[Unfinished]:
        """Handle one page, and return the sagas whose check is postponed. The last page postpones none."""
        reader, owners = await self._describe(page)
        tally = self.tally
        gone = _list_gone(owners)
        tally.scanned += len(page)
        tally.gone += [strip_namespace(saga.saga) for saga in gone]
        tally.too_many_gone = tally.too_many_gone or self._has_too_many_gone(len(gone), len(page))
        waiting = [saga for saga, owner in owners.items() if not is_last and _can_postpone(saga, owner)]
        skipped = {*waiting, *gone} if tally.too_many_gone else {*waiting}
        await self._handle_page(reader, owners, skipped)
        return waiting

    async def _handle_page(
        self, reader: KnownOwners, owners: _Owners, skipped: Collection[Unfinished]
    ) -> None:
        """Handle the sagas whose owner is known, and query the workflows of the others in the background.

        No recovery waits for a Query, which needs a worker. `run` waits for these tasks at the end of the sweep.
        """
        unconfirmed = [saga for saga, owner in owners.items() if owner.is_unconfirmed and saga not in skipped]
        await self._handle_sagas(reader, owners, skipped={*unconfirmed, *skipped})
        self._queries.append(asyncio.create_task(self._query_and_handle(reader, unconfirmed)))

    async def _query_and_handle(self, reader: KnownOwners, sagas: list[Unfinished]) -> None:
        """Ask running workflows whether they still have their sagas, and then handle those sagas."""
        ask = partial(self._recovery.confirm_owner, reader=reader)
        # The time for a task queue's Queries may run out, so each sweep asks its workflows in another order.
        random.shuffle(sagas)
        # The reader limits its concurrent Queries itself.
        owners = await self._map_concurrently(ask, sagas, needs_slot=False)
        await self._handle_sagas(reader, owners, skipped=())

    def _has_too_many_gone(self, gone: int, total: int) -> bool:
        return gone > self.params.sweeping.many_gone and gone > total / 2

    async def _handle_sagas(
        self, reader: KnownOwners, owners: _Owners, skipped: Collection[Unfinished]
    ) -> None:
        """Handle the sagas whose owner has closed, the urgent ones first, and then those whose owner is running.

        The former are read again, because their workflows may have advanced after the page was read. Here an owner that
        is unknown to Temporal counts as closed.
        """
        by_id = {saga.saga: saga for saga in owners if saga not in skipped}
        running = [saga for saga in by_id.values() if owners[saga].state is SagaWorkflowState.RUNNING]
        closed = by_id.keys() - {saga.saga for saga in running}

        async def handle(current: Unfinished) -> None:
            listed = by_id[current.saga]
            if current.epoch == listed.epoch:  # otherwise it was just claimed; leave it to the next sweep
                await self._handle_saga(reader, current, owners[listed])

        rows = await self.runtime.ledger.look_again(closed) if closed else []
        rows.sort(key=lambda row: _can_postpone(row, owners[by_id[row.saga]]))
        await self._map_concurrently(handle, rows)
        await self._map_concurrently(handle, running)

    async def _handle_saga(self, reader: KnownOwners, saga: Unfinished, owner: OwnerWorkflowStatus) -> None:
        """Recover or check one saga, and bring its recorded stall up to date."""
        is_running = owner.state is SagaWorkflowState.RUNNING
        if is_running:
            finding = await self._handle_running(saga, owner)
        else:
            finding = await self._handle_closed(saga, owner)

        # A saga that is unfinished past its pivot keeps its stall, unless its workflow says that it has continued.
        is_known_to_run = is_running and not owner.is_unconfirmed
        if finding:
            await self._record_finding(saga, finding)
        elif is_known_to_run or not saga.pivot:
            await self._withdraw_stall(saga)

        # The note spares later sweeps a Query or a read of the history, for as long as nothing changes.
        if not saga.epoch and (saga.pivot or is_run_open(owner.run)):
            await reader.remember(strip_namespace(saga.saga), owner)

    async def _map_concurrently[T](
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
        transient = [error for error in failed.values() if _is_transient(error)]
        if len(sagas) > 1 and len(transient) == len(sagas):
            raise transient[0]
        if transient:  # an outage gets one line, however many sagas it affects
            cause = truncated_message(transient[0])
            activity.logger.warning(
                f"the sweeper leaves {len(transient)} of its sagas to the next sweep: {cause}"
            )
        for saga, error in failed.items():
            self._record_failure(saga, error)
        return {saga: result for saga, result in by_saga if not isinstance(result, BaseException)}

    def _record_failure(self, saga: Unfinished, error: Exception) -> None:
        """Leave a saga to the next sweep, and add a finding unless the error is transient."""
        name = strip_namespace(saga.saga)
        if not _is_transient(error):
            activity.logger.error(f"the sweeper could not process {name}: {truncated_message(error)}")
            self.tally.findings.append(_findings.sweep_error_finding(name, truncated_message(error)))

    async def _withdraw_stall(self, saga: Unfinished) -> None:
        """Remove the saga's recorded stall, if it has one. Before a pivot, `run` does so for all sagas at its end."""
        if not saga.is_stalled:
            return
        if not saga.pivot:
            self.tally.resumed.append(saga.saga)
            return
        # A reset has continued the saga. If it stops again right away, that stall must stay. `quiet` only falls if the
        # ledger has been written since the saga was read. `look_again` returns at most one row here.
        ledger = self.runtime.ledger
        if all(now.quiet >= saga.quiet for now in await ledger.look_again([saga.saga])):
            await ledger.clear_stalls([saga.saga])

    async def _record_finding(self, saga: Unfinished, finding: SweepFinding) -> None:
        """Add a saga's finding to the alert and to the list of `rescind unresolved`."""
        ledger = self.runtime.ledger
        kind = finding.key.partition("/")[0]
        self.tally.findings.append(finding)
        if kind == "stalled":
            self.tally.stalled.append(strip_namespace(saga.saga))
        # A stall lasts until the next progress, so one that the saga has overtaken during the check must not be stored.
        # Progress shows as a lower `since_progress`. `look_again` returns at most one row here.
        if all(now.since_progress >= saga.since_progress for now in await ledger.look_again([saga.saga])):
            await ledger.record_stall(
                saga.saga, kind=kind, problem=quote_text(finding.what), action=finding.to_do
            )

    async def _handle_running(self, saga: Unfinished, owner: OwnerWorkflowStatus) -> SweepFinding | None:
        """Start a reconciliation that is overdue, and return the saga's stall, if any."""
        self.tally.running += 1
        if _is_reconciliation_overdue(saga):
            self._count_outcome(saga, await self._recovery.ensure_reconciliation(saga, owner))
        reconciliation = self._recovery.reconciliations.pop(saga.saga, None)
        return await self._find_stall(saga, owner.run, reconciliation)

    async def _handle_closed(self, saga: Unfinished, owner: OwnerWorkflowStatus) -> SweepFinding | None:
        """Recover the saga. Return why that is impossible, or why the workflow that has taken it over is stalled."""
        name = strip_namespace(saga.saga)
        outcome = await self._recovery.recover(saga, owner)
        self._count_outcome(saga, outcome)
        match outcome:
            case RecoveryOutcome.SEAL_LOST:
                return _findings.lost_seal_finding(name, saga.undoable)
            case RecoveryOutcome.SEALED_AND_GONE:
                return _findings.sealed_orphan_finding(name)
            case RecoveryOutcome.PAUSED_AFTER_COMMIT:
                return _findings.paused_commit_finding(name, saga.undoable)
            case RecoveryOutcome.UNDOING:
                activity.logger.warning(f"undoing saga {name}: its workflow is {owner.status_text}")
                workflow_id = undo_id(name)
            case RecoveryOutcome.UNCHANGED if saga.pivot and saga.in_flight:
                if saga.since_progress < self.params.sweeping.no_progress_after.total_seconds():
                    return None
                return _findings.stopped_during_call_finding(name, saga.pivot, saga.in_flight)
            case RecoveryOutcome.UNCHANGED if saga.needs_person or saga.pivot:
                workflow_id = reconciliation_id(name)
            case _:
                return None
        run = self._recovery.reconciliations.pop(saga.saga, None)
        if run is None:
            run = await describe_workflow_or_none(self.client, workflow_id)
        return await self._find_stall(saga, run)

    async def _find_stall(
        self, saga: Unfinished, *runs: WorkflowExecutionDescription | None
    ) -> SweepFinding | None:
        check = ProgressCheck(self.client, self.runtime.ledger, self.params.sweeping, saga)
        return await check.find_stall(*runs)

    def _count_outcome(self, saga: Unfinished, outcome: RecoveryOutcome) -> None:
        if outcome is RecoveryOutcome.PROMOTED:
            self.tally.promoted += 1
        elif outcome is RecoveryOutcome.CLOSED:
            self.tally.closed += 1
        elif outcome is RecoveryOutcome.UNDOING:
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
        """Add the findings and the due alerts to the result.

        The shared incident is handled as one more kind, and split off at the end, because it has fields of its own in
        the result: `asking` and `ask`, where the other kinds have `incidents` and `alerts`. `is_pass_complete` says
        that this sweep has reached the last page, so that the findings which no page reported can be closed.
        """
        params = self.params
        findings = self.tally.findings
        states = {_SHARED_KIND: params.asking, **(params.incidents or {})}
        alerts = dict[str, SweepAlertInput]()
        for kind, found in _incidents.assign_findings(findings, states).items():
            # The incident's key is derived from this reference, so other words could not close an open incident.
            sweeper = f"the sweeper of the namespace {self.client.namespace}"
            if kind != _SHARED_KIND:
                sweeper += f" ({kind})"
            previous = states.get(kind, _incidents.SweepAlertState())
            merged = previous.merge_findings(found, is_pass_complete=is_pass_complete)
            states[kind], alert = merged.take_due_alert(previous, sweeper, self.alerting.pace)
            if alert:
                alerts[kind] = self._log_and_address(alert)
        incidents = {kind: state for kind, state in states.items() if kind != _SHARED_KIND and state.open}
        shared_alert = alerts.pop(_SHARED_KIND, None)
        update = {
            "questions": [finding.text for finding in findings[:_MAX_LISTED_SAGAS]],
            "asking": states[_SHARED_KIND],
            "ask": shared_alert,
            "incidents": incidents,
            "alerts": alerts,
        }
        return result.model_copy(update=update)

    def _log_and_address(self, alert: Alert) -> SweepAlertInput:
        """Log an alert, and return it with its channels and with the time for which they are retried."""
        alert = redact_alert(alert) if self.runtime.ledger.has_keys else alert
        pace = self.alerting.pace
        # An all-clear has the number 0. No reminder repeats it, so it is retried for longer.
        activity.logger.log(logging.ERROR if alert.number else logging.WARNING, alert.text)
        return SweepAlertInput(
            alert=alert,
            channels=[channel.name for channel in self.alerting.channels],
            limit=pace.alert_for if alert.number else choose_final_limit(pace),
        )
