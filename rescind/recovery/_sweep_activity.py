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
from rescind.ledger._report import inner
from rescind.protocol._states import SagaState
from rescind.protocol._system_workflows import UndoSagaOrder, reconciliation_id, undo_id
from rescind.reconciliation._alerts import Alerting, SweepQuestion
from rescind.reconciliation._client import ensure_reconciliation
from rescind.recovery._sweep_alerts import (
    TellOrder,
    held_up,
    ledger_behind,
    many_gone,
    not_committed,
    not_looked_at,
    sealed_and_gone,
    stalled,
    unattended,
)
from rescind.recovery._sweep_workflow import PageOrder, Swept
from rescind.recovery._undo_workflow import start_undo
from rescind.worker._failures import words_of
from rescind.worker._runtime import Toolbox
from rescind.worker._workflow_status import Owner, OwnerState, described, owner_of

T = TypeVar("T")

_AT_ONCE = 10

_NAMED = 50

_UNATTENDED = timedelta(hours=1)
"""Another namespace with unfinished sagas is reported if it has not been swept for this long."""

_LONGEST = timedelta(minutes=4)
"""A sweep starts no new page after this long, because its activity times out after five minutes."""

_SWEEPER = "the sweeper"

_PASSING = (
    RPCStatusCode.UNAVAILABLE,
    RPCStatusCode.DEADLINE_EXCEEDED,
    RPCStatusCode.RESOURCE_EXHAUSTED,
    RPCStatusCode.CANCELLED,
)


def _may_pass(error: Exception) -> bool:
    return isinstance(error, LedgerUnavailable) or (isinstance(error, RPCError) and error.status in _PASSING)


@dataclass(slots=True)
class _Found:
    looked_at: int = 0
    many: bool = False
    gone: list[str] = field(default_factory=list[str])
    running: int = 0
    promoted: int = 0
    closed: int = 0
    undoing: list[str] = field(default_factory=list[str])
    reconciling: list[str] = field(default_factory=list[str])
    stalled: list[str] = field(default_factory=list[str])
    questions: list[SweepQuestion] = field(default_factory=list[SweepQuestion])


class PageLook:
    """One paginated sweep of the unfinished sagas. A failure on one saga does not affect the others."""

    def __init__(
        self,
        runtime: Toolbox,
        client: Client,
        params: PageOrder,
        alerting: Alerting,
        *,
        longest: timedelta = _LONGEST,
    ) -> None:
        self.toolbox, self.client, self.order, self.alerting = runtime, client, params, alerting
        self.found = _Found()
        self.looks = 0
        self._ends = time.monotonic() + longest.total_seconds()
        self._at_once = asyncio.Semaphore(_AT_ONCE)

    async def run(self) -> Swept:
        """Run the sweep. If the ledger is behind Temporal, only report that."""
        params = self.order
        try:
            self.looks = await self.toolbox.ledger.compare(
                self.toolbox.namespace_id, params.looks, is_look=True
            )
        except LedgerBehind as error:
            behind = Swept(looks=params.looks or 0, next_after=params.after)  # preserve Temporal's count
            self.found.questions.append(ledger_behind(error))
            return self._asked(behind, round_over=False)
        next_after = await self._pages(params.after)
        if self.found.many:
            self.found.questions.append(many_gone(self.found.gone, self.found.looked_at))
        self.found.questions += unattended(
            await self.toolbox.ledger.unattended(self.toolbox.namespace_id, _UNATTENDED)
        )
        return self._asked(self._told(next_after), round_over=not next_after)

    async def _pages(self, after: str) -> str:
        """Sweep pages until none remain or time runs out. Return the cursor for the next sweep."""
        limit = self.order.sweeping.limit
        while True:
            page = await self.toolbox.ledger.sweep(self.toolbox.namespace_id, limit, after=after)
            await self._page(page)
            if len(page) < limit:
                return ""
            after = page[-1].saga
            if time.monotonic() >= self._ends:
                return after

    async def _page(self, page: Sequence[Unfinished]) -> None:
        tally = self.found
        owners = await self._each(self._owner, page)
        gone = [saga for saga, owner in owners.items() if owner.fate is OwnerState.GONE]
        tally.looked_at += len(page)
        tally.gone += [inner(saga.saga) for saga in gone]
        tally.many = tally.many or self._too_many(len(gone), len(page))
        await self._do(owners, gone if tally.many else [])

    def _too_many(self, gone: int, total: int) -> bool:
        return gone > self.order.sweeping.many_gone and gone > total / 2

    async def _do(self, owners: Mapping[Unfinished, Owner], skipped: Sequence[Unfinished]) -> None:
        """Reload and handle each saga, because its workflow may have advanced after the page was read."""
        closed: dict[str, tuple[Unfinished, Owner]] = {}
        for saga, owner in owners.items():
            if owner.fate is OwnerState.RUNNING:
                self._running(saga, owner)
            elif saga not in skipped:
                closed[saga.saga] = saga, owner

        async def act(current: Unfinished) -> None:
            saga, owner = closed[current.saga]
            if current.epoch == saga.epoch:  # otherwise it was just claimed; leave it to the next sweep
                await self._act(current, owner)

        if closed:
            await self._each(act, await self.toolbox.ledger.look_again(closed))

    async def _each(
        self, work: Callable[[Unfinished], Awaitable[T]], sagas: Sequence[Unfinished]
    ) -> dict[Unfinished, T]:
        """Run `work` on each saga with bounded concurrency and return the successful results.

        If there are several sagas and all fail transiently, a server is down: raise, so that the sweep is retried.
        """

        async def limited(saga: Unfinished) -> T:
            async with self._at_once:
                return await work(saga)

        results = await asyncio.gather(*map(limited, sagas), return_exceptions=True)
        failed = {
            saga: result for saga, result in zip(sagas, results, strict=True) if isinstance(result, Exception)
        }
        if len(failed) > 1 and len(failed) == len(sagas) and all(map(_may_pass, failed.values())):
            raise next(iter(failed.values()))
        for saga, error in failed.items():
            self._not_done(saga, error)
        return {
            saga: result
            for saga, result in zip(sagas, results, strict=True)
            if not isinstance(result, BaseException)
        }

    def _not_done(self, saga: Unfinished, error: Exception) -> None:
        """Leave a saga to the next sweep, and add a finding unless the error is transient."""
        name = inner(saga.saga)
        activity.logger.error("the sweeper could not process %s: %s", name, words_of(error))
        if not _may_pass(error):
            self.found.questions.append(not_looked_at(name, words_of(error)))

    async def _owner(self, saga: Unfinished) -> Owner:
        """Describe the saga's own workflow or, once the saga has been claimed, its undo workflow."""
        if not saga.epoch:
            return await owner_of(self.client, inner(saga.saga))
        undo = await described(self.client, undo_id(inner(saga.saga)))
        running = undo is not None and undo.status is WorkflowExecutionStatus.RUNNING
        if running:
            return Owner(OwnerState.RUNNING, "being undone")
        previous = await owner_of(self.client, inner(saga.saga))
        return Owner(OwnerState.CLOSED, "closed, and an earlier undo did not finish", previous.task_queue)

    async def _act(self, saga: Unfinished, owner: Owner) -> None:
        match owner.fate:
            case OwnerState.COMPLETED:
                await self._completed(saga, owner)
            case OwnerState.GONE:
                await self._gone(saga, owner)
            case _:
                await self._take_back(saga, owner)

    def _running(self, saga: Unfinished, owner: Owner) -> None:
        self.found.running += 1
        if owner.stalled >= self.order.sweeping.stalled_after:
            self.found.stalled.append(inner(saga.saga))
            self.found.questions.append(stalled(inner(saga.saga), owner.stalled))
        elif owner.held_up:
            self.found.questions.append(held_up(inner(saga.saga), owner.held_up))

    async def _completed(self, saga: Unfinished, owner: Owner) -> None:
        if saga.state is SagaState.SEALED:
            await self.toolbox.ledger.promote(saga.saga)
            self.found.promoted += 1
        elif saga.state is SagaState.OPEN and saga.undoable:
            self.found.questions.append(not_committed(inner(saga.saga), saga.undoable))
        else:
            await self._take_back(saga, owner)

    async def _gone(self, saga: Unfinished, owner: Owner) -> None:
        if saga.quiet < self.order.sweeping.grace.total_seconds():
            return
        if saga.state is SagaState.SEALED:
            self.found.questions.append(sealed_and_gone(inner(saga.saga)))
            return
        await self._take_back(saga, owner)

    async def _take_back(self, saga: Unfinished, owner: Owner) -> None:
        """Undo the saga, reconcile it if only unresolved steps remain, or close it if nothing is outstanding."""
        if saga.undoable:
            await self._undo(saga, owner)
        elif saga.needs_person:
            await self._reconcile(saga)
        else:
            await self._close(saga, owner)

    async def _undo(self, saga: Unfinished, owner: Owner) -> None:
        name = inner(saga.saga)
        reason = f"its workflow is {owner.words}"
        step_ids = tuple(key.removeprefix(f"{name}/") for key in saga.part)
        steps = step_ids if saga.state is SagaState.COMMITTED else None
        params = UndoSagaOrder(saga=name, who=_SWEEPER, why=reason, steps=steps, task_queue=owner.task_queue)
        await start_undo(self.client, params, join=True)
        self.found.undoing.append(name)
        activity.logger.warning("undoing saga %s: %s", name, reason)

    async def _reconcile(self, saga: Unfinished) -> None:
        name = inner(saga.saga)
        existing = await described(self.client, reconciliation_id(name))
        if existing is None or existing.status is not WorkflowExecutionStatus.RUNNING:
            await ensure_reconciliation(self.client, name)
            self.found.reconciling.append(name)

    async def _close(self, saga: Unfinished, owner: Owner) -> None:
        try:
            reason = f"{_SWEEPER}: its workflow is {owner.words}, and no step is outstanding"
            claim = await self.toolbox.ledger.claim(
                saga.saga, saga.epoch, undo_id(inner(saga.saga)), why=reason
            )
            if isinstance(claim, Claimed):
                await self.toolbox.ledger.unwind(saga.saga, claim.epoch)
                self.found.closed += 1
        except TakenOver:
            return  # claimed after the page was read

    def _told(self, next_after: str) -> Swept:
        tally = self.found
        return Swept(
            looks=self.looks,
            next_after=next_after,
            looked_at=tally.looked_at,
            running=tally.running,
            promoted=tally.promoted,
            closed=tally.closed,
            undoing=tally.undoing[:_NAMED],
            reconciling=tally.reconciling[:_NAMED],
            stalled=tally.stalled[:_NAMED],
        )

    def _asked(self, result: Swept, *, round_over: bool) -> Swept:
        """Add the findings and any due alert to the result. The alert is always logged too."""
        pace, previous, findings = self.alerting.pace, self.order.asking, self.found.questions
        sweeper = f"the sweeper of the namespace {self.client.namespace}"
        alert_state, alert = previous.after(findings, round_over=round_over).told(previous, sweeper, pace)
        if alert is not None:
            activity.logger.log(logging.ERROR if alert.number else logging.WARNING, "%s", alert.text)
        channels = [channel.name for channel in self.alerting.channels]
        return result.model_copy(
            update={
                "questions": [finding.text for finding in findings[:_NAMED]],
                "asking": alert_state,
                "ask": alert and TellOrder(alert=alert, channels=channels, limit=pace.alert_for),
            }
        )
