"""One look of the sweeper at the unfinished sagas: who owns each, and what is to be done about it."""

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
from rescind.recovery._sweep_workflow import (
    PageOrder,
    Swept,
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
from rescind.recovery._undo_workflow import start_undo
from rescind.worker._failures import words_of
from rescind.worker._runtime import Toolbox
from rescind.worker._workflow_status import Owner, OwnerState, described, owner_of

T = TypeVar("T")


_AT_ONCE = 10
"""Questions to Temporal that are open at a time."""


_NAMED = 50


_UNATTENDED = timedelta(hours=1)
"""After this long without a look the unfinished sagas of another namespace are asked about."""


_LONGEST = timedelta(minutes=4)
"""After this long a look begins no further page, since its activity has five minutes."""


_SWEEPER = "the sweeper"


_PASSING = (
    RPCStatusCode.UNAVAILABLE,
    RPCStatusCode.DEADLINE_EXCEEDED,
    RPCStatusCode.RESOURCE_EXHAUSTED,
    RPCStatusCode.CANCELLED,
)


def _may_pass(error: Exception) -> bool:
    """Whether the same may go well at the next look, without anybody doing anything."""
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
    """One look at the unfinished sagas, page after page; one that fails does not keep it from the others."""

    def __init__(
        self,
        toolbox: Toolbox,
        client: Client,
        order: PageOrder,
        alerting: Alerting,
        *,
        longest: timedelta = _LONGEST,
    ) -> None:
        self.toolbox, self.client, self.order, self.alerting = toolbox, client, order, alerting
        self.found = _Found()
        self.looks = 0
        self._ends = time.monotonic() + longest.total_seconds()
        self._at_once = asyncio.Semaphore(_AT_ONCE)

    async def run(self) -> Swept:
        """Look, and do what is to be done about each saga; an older ledger is not touched."""
        order = self.order
        try:
            self.looks = await self.toolbox.ledger.compare(
                self.toolbox.namespace_id, order.looks, is_look=True
            )
        except LedgerBehind as error:
            behind = Swept(looks=order.looks or 0, next_after=order.after)  # Temporal keeps what it remembers
            self.found.questions.append(ledger_behind(error))
            return self._asked(behind, round_over=False)
        next_after = await self._pages(order.after)
        if self.found.many:
            self.found.questions.append(many_gone(self.found.gone, self.found.looked_at))
        self.found.questions += unattended(
            await self.toolbox.ledger.unattended(self.toolbox.namespace_id, _UNATTENDED)
        )
        return self._asked(self._told(next_after), round_over=not next_after)

    async def _pages(self, after: str) -> str:
        """Look at page after page until the list or the time is over; answer with where the next look begins."""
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
        found = self.found
        owners = await self._each(self._owner, page)
        gone = [saga for saga, owner in owners.items() if owner.fate is OwnerState.GONE]
        found.looked_at += len(page)
        found.gone += [inner(saga.saga) for saga in gone]
        found.many = found.many or self._too_many(len(gone), len(page))
        await self._do(owners, gone if found.many else [])

    def _too_many(self, gone: int, asked: int) -> bool:
        return gone > self.order.sweeping.many_gone and gone > asked / 2

    async def _do(self, owners: Mapping[Unfinished, Owner], left_alone: Sequence[Unfinished]) -> None:
        """Act on each saga as the ledger has it now: until it closed, its workflow went on after the page was read."""
        closed: dict[str, tuple[Unfinished, Owner]] = {}
        for saga, owner in owners.items():
            if owner.fate is OwnerState.RUNNING:
                self._running(saga, owner)
            elif saga not in left_alone:
                closed[saga.saga] = saga, owner

        async def act(now: Unfinished) -> None:
            saga, owner = closed[now.saga]
            if now.epoch == saga.epoch:  # else somebody has claimed it, and the next look asks who
                await self._act(now, owner)

        if closed:
            await self._each(act, await self.toolbox.ledger.look_again(closed))

    async def _each(
        self, work: Callable[[Unfinished], Awaitable[T]], sagas: Sequence[Unfinished]
    ) -> dict[Unfinished, T]:
        """Do this for each saga, some at a time; answer with what came of those for which it could be done.

        Raises:
            Exception: It could be done for none of several, since a server is away: the look is tried again.
        """

        async def limited(saga: Unfinished) -> T:
            async with self._at_once:
                return await work(saga)

        answers = await asyncio.gather(*map(limited, sagas), return_exceptions=True)
        failed = {
            saga: each for saga, each in zip(sagas, answers, strict=True) if isinstance(each, Exception)
        }
        if len(failed) > 1 and len(failed) == len(sagas) and all(map(_may_pass, failed.values())):
            raise next(iter(failed.values()))
        for saga, error in failed.items():
            self._not_done(saga, error)
        return {
            saga: each
            for saga, each in zip(sagas, answers, strict=True)
            if not isinstance(each, BaseException)
        }

    def _not_done(self, saga: Unfinished, error: Exception) -> None:
        """Leave one saga to the next look; where that would meet the same, a person is asked."""
        name = inner(saga.saga)
        activity.logger.error("the sweeper could not look at %s: %s", name, words_of(error))
        if not _may_pass(error):
            self.found.questions.append(not_looked_at(name, words_of(error)))

    async def _owner(self, saga: Unfinished) -> Owner:
        """Who works on a saga: the workflow that had it, or from the first claim on the undo."""
        if not saga.epoch:
            return await owner_of(self.client, inner(saga.saga))
        undo = await described(self.client, undo_id(inner(saga.saga)))
        running = undo is not None and undo.status is WorkflowExecutionStatus.RUNNING
        if running:
            return Owner(OwnerState.RUNNING, "being undone")
        before = await owner_of(self.client, inner(saga.saga))
        return Owner(OwnerState.CLOSED, "closed, and its undo has ended half-way", before.task_queue)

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
        """Undo what can be undone; what can't is a reconciliation's; a saga of which nothing stands is closed."""
        if saga.undoable:
            await self._undo(saga, owner)
        elif saga.needs_person:
            await self._reconcile(saga)
        else:
            await self._close(saga, owner)

    async def _undo(self, saga: Unfinished, owner: Owner) -> None:
        name = inner(saga.saga)
        why = f"its workflow is {owner.words}"
        part = tuple(key.removeprefix(f"{name}/") for key in saga.part)
        steps = part if saga.state is SagaState.COMMITTED else None
        order = UndoSagaOrder(saga=name, who=_SWEEPER, why=why, steps=steps, task_queue=owner.task_queue)
        await start_undo(self.client, order, join=True)
        self.found.undoing.append(name)
        activity.logger.warning("the saga %s is undone: %s", name, why)

    async def _reconcile(self, saga: Unfinished) -> None:
        name = inner(saga.saga)
        there = await described(self.client, reconciliation_id(name))
        if there is None or there.status is not WorkflowExecutionStatus.RUNNING:
            await ensure_reconciliation(self.client, name)
            self.found.reconciling.append(name)

    async def _close(self, saga: Unfinished, owner: Owner) -> None:
        try:
            why = f"{_SWEEPER}: its workflow is {owner.words}, and nothing of it stands"
            claim = await self.toolbox.ledger.claim(saga.saga, saga.epoch, undo_id(inner(saga.saga)), why=why)
            if isinstance(claim, Claimed):
                await self.toolbox.ledger.unwind(saga.saga, claim.epoch)
                self.found.closed += 1
        except TakenOver:
            return  # somebody else has it since the page was read

    def _told(self, next_after: str) -> Swept:
        found = self.found
        return Swept(
            looks=self.looks,
            next_after=next_after,
            looked_at=found.looked_at,
            running=found.running,
            promoted=found.promoted,
            closed=found.closed,
            undoing=found.undoing[:_NAMED],
            reconciling=found.reconciling[:_NAMED],
            stalled=found.stalled[:_NAMED],
        )

    def _asked(self, swept: Swept, *, round_over: bool) -> Swept:
        """What people are asked after this look, and told now; it is always in the log, too."""
        pace, before, questions = self.alerting.pace, self.order.asking, self.found.questions
        sweeper = f"the sweeper of the namespace {self.client.namespace}"
        asking, alert = before.after(questions, round_over=round_over).told(before, sweeper, pace)
        if alert is not None:
            activity.logger.log(logging.ERROR if alert.number else logging.WARNING, "%s", alert.text)
        channels = [channel.name for channel in self.alerting.channels]
        return swept.model_copy(
            update={
                "questions": [question.text for question in questions[:_NAMED]],
                "asking": asking,
                "ask": alert and TellOrder(alert=alert, channels=channels, limit=pace.alert_for),
            }
        )
