"""The reconciliation state machine: tracks unresolved steps, retries them and applies operator actions."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from datetime import timedelta
from typing import Any, NoReturn, TypeVar

from temporalio import workflow
from temporalio.exceptions import ActivityError, ApplicationError, is_cancelled_exception
from temporalio.workflow import ActivityHandle

from rescind.contract._errors import deepest, type_of_failure
from rescind.contract._models import Restoration
from rescind.ledger import HowOpen
from rescind.protocol._activity_spec import Errand
from rescind.protocol._messages import EffectOrder, Reversal, SagaOrder, StepAnswer, UndoOrder
from rescind.protocol._saga_activities import GIVE_UP, TAKEN_OVER
from rescind.protocol._search_attributes import LISTS, STATE, Shown
from rescind.protocol._states import RecordState
from rescind.protocol._system_workflows import ReconcileOrder
from rescind.reconciliation._alert_dispatch import ALERT, AlertOrder, Alerts, severity
from rescind.reconciliation._alerts import Alert, Severity
from rescind.reconciliation._messages import (
    Answer,
    OpenStep,
    Verb,
    WhatIsOpen,
    Word,
    WordOrder,
    WordTaken,
    fitting,
    said,
)
from rescind.reconciliation._search_attributes import LONGEST, SAGA, SEVERITY
from rescind.reconciliation._ui_details import details
from rescind.saga import _step_activities
from rescind.saga._start_activity import start_errand

LOOK = Errand("rescind.look_what_is_open", SagaOrder, WhatIsOpen, is_waited_for=False)

TAKE_WORD = Errand("rescind.take_word", WordOrder, WordTaken, beats=True, is_waited_for=False)

CLOSE: Errand[SagaOrder, None] = Errand("rescind.close_reconciliation", SagaOrder, None, is_waited_for=False)

_SOON = timedelta(seconds=5)

_LOOKS = 12

_OPEN = (RecordState.STUCK, RecordState.IN_DOUBT)

Became = tuple[RecordState, str]
"""A step's state after a retry, and a message that explains it."""


class Reconciliation:
    """The state of one reconciliation.

    Attributes:
        progress: The state that is carried across continue-as-new.
        status: The unresolved steps as of the last refresh.
    """

    def __init__(self, params: ReconcileOrder) -> None:
        self.progress = params.progress.model_copy(deep=True)
        self.case: WhatIsOpen | None = None
        self._order = params
        self._work = ReconciliationActivities(params)
        self._telling = Alerts(params, self._work.alert, self.progress)
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._looking = asyncio.Lock()
        self._severity: Severity | None = None

    async def look(self) -> WhatIsOpen:
        """Reload the unresolved steps. A new step makes an alert due immediately and restarts the schedule."""
        async with self._looking:
            closed = set(self.progress.closed)
            try:
                status = await self._work.look()
            except ActivityError as error:
                _raise_plainly(error)
            self.case = status
        self._note_what_has_gone(status, closed)
        self._note_what_is_new(status)
        self._show(status)
        return status

    def alert_if_due(self) -> None:
        """Start sending an alert if one is due."""
        progress, status = self.progress, self.case
        if status is None or progress.next_alert is None or workflow.now() < progress.next_alert:
            return
        progress.alerts += 1
        progress.all_alerts += 1
        progress.next_alert = workflow.now() + status.pace.before_alert(progress.alerts)
        self._telling.start(status, progress.all_alerts)

    async def retry_if_due(self) -> bool:
        """Retry failed steps, newest first, if a retry is due. Return True if any step was retried."""
        progress, status = self.progress, self.case
        if status is None or progress.next_retry is None or workflow.now() < progress.next_retry:
            return False
        steps = [step for step in status.steps if step.goes_on_by_itself]
        for step in steps:
            await self._try_alone(step)
        progress.retries += 1
        progress.next_retry = workflow.now() + status.pace.before_retry(progress.retries + 1)
        return bool(steps)

    def until_due(self) -> timedelta:
        """Return the time until the next alert or retry."""
        progress, status = self.progress, self.case
        due = [progress.next_alert]
        if status and any(step.goes_on_by_itself for step in status.steps):
            due.append(progress.next_retry)
        return max(min(filter(None, due)) - workflow.now(), timedelta(0))

    async def take(self, action: Verb, decision: Word) -> Answer:
        """Apply an operator action. Actions on one step run in sequence, so a later one sees the earlier outcome.

        Raises:
            ApplicationError: The action is not allowed. Nothing was changed.
        """
        async with self._locks[decision.step]:
            step = fitting(action, decision, (await self.look()).steps, self.progress.closed)
            recorded = await self._taken(step, action, decision)
            state, message = recorded.state, said(action, decision, recorded.state)
            if action in (Verb.RETRY, Verb.CONFIRM):
                state, reason = await self._finished(step, confirmed=action is Verb.CONFIRM)
                message = f"{state.value.replace('_', ' ')}: {reason}; {action} by {decision.who}"
            self._note(step, state, message)
            disagreement = recorded.seen if recorded.disagrees else None
            return Answer(step=step.step, state=state, words=message, disagreement=disagreement)

    async def hush(self) -> None:
        """Cancel alert delivery before continue-as-new. The next run resends an interrupted alert."""
        await self._telling.hush()
        if self._telling.cut_off:
            self.progress.next_alert = workflow.now()

    async def close(self) -> None:
        """Store the final report and send the all-clear to the channels that were alerted."""
        await self._telling.hush()
        if self.case is not None and _is_listed(self.case):
            workflow.upsert_search_attributes([STATE.value_unset()])
        if self.case is not None and self.progress.all_alerts:
            await self._work.close()
            await self._telling.end(self.case)

    async def _taken(self, step: OpenStep, action: Verb, decision: Word) -> WordTaken:
        assert self.case is not None  # noqa: S101  (loaded by the caller)
        try:
            return await self._work.take(step, action, decision, self.case.epoch)
        except ActivityError as error:
            _raise_plainly(error)

    async def _finished(self, step: OpenStep, *, confirmed: bool) -> Became:
        """Retry a step, waiting and reloading the epoch whenever another workflow has claimed the saga."""
        for _ in range(_LOOKS):
            assert self.case is not None  # noqa: S101  (loaded by the caller)
            try:
                epoch, tries = self.case.epoch, step.tries
                return await tried(self._work, step, epoch, tries=tries, confirmed=confirmed)
            except TakenOver:
                await workflow.sleep(_SOON)
                await self.look()
        return RecordState.UNDOING, "another workflow has taken over the saga and is undoing it"

    async def _try_alone(self, step: OpenStep) -> None:
        async with self._locks[step.step]:
            assert self.case is not None  # noqa: S101  (loaded by the caller)
            if step not in self.case.steps:
                return  # an operator acted first
            try:
                state, message = await tried(self._work, step, self.case.epoch, tries=1)
            except TakenOver:
                return
            self._note(step, state, f"{state.value.replace('_', ' ')}: {message}; retried automatically")

    def _note(self, step: OpenStep, state: RecordState, message: str) -> None:
        if state in _OPEN:
            workflow.logger.error("%s still needs an operator: %s", step.step, message)
        else:
            workflow.logger.warning("%s is closed: %s", step.step, message)
            self.progress.close(step.step, message)

    def _note_what_has_gone(self, status: WhatIsOpen, closed: set[str]) -> None:
        """Track steps that were closed elsewhere or reopened. `closed` is a snapshot from before the refresh."""
        names = {step.step for step in status.steps}
        for name in self.progress.seen:
            if name in names or name in self.progress.closed or self._is_busy(name):
                continue
            if status.total == len(status.steps):
                self.progress.close(name, "closed outside this reconciliation; see the ledger")
        for name in names & closed:
            self.progress.closed.pop(name)

    def _note_what_is_new(self, status: WhatIsOpen) -> None:
        progress, now = self.progress, workflow.now()
        new = [step for step in status.steps if step.step not in progress.seen]
        busy = [name for name in progress.seen if self._is_busy(name)]
        progress.seen = sorted({*(step.step for step in status.steps), *busy})
        if new:
            progress.alerts, progress.next_alert = 0, now
        if any(step.goes_on_by_itself for step in new):
            progress.retries, progress.next_retry = 0, now + status.pace.before_retry(1)

    def _is_busy(self, step: str) -> bool:
        return step in self._locks and self._locks[step].locked()

    def _show(self, status: WhatIsOpen) -> None:
        reference = self._order.reference or self._order.saga.rpartition("/")[0]
        workflow.set_current_details(details(status, self.progress, reference, self._telling.untold))
        if status.steps and severity(status) is not self._severity:
            self._severity = severity(status)
            saga = self._order.saga.encode()[:LONGEST].decode(errors="ignore")
            attributes = [SAGA.value_set(saga), SEVERITY.value_set(self._severity.value)]
            state = [STATE.value_set(Shown.NEEDS_PERSON)] if _is_listed(status) else []
            workflow.upsert_search_attributes([*attributes, *state])


def _is_listed(status: WhatIsOpen) -> bool:
    return status.shown and workflow.patched(LISTS)


def _raise_plainly(error: ActivityError) -> NoReturn:
    """Raise the cause of an activity failure without the ActivityError wrapper."""
    if is_cancelled_exception(error):
        raise error
    raise ApplicationError(deepest(error), type=type_of_failure(error), non_retryable=True) from error


Asked = TypeVar("Asked")

Told = TypeVar("Told")


class ReconciliationActivities:
    """Starts the activities of one reconciliation on the task queue that has the saga's tools."""

    def __init__(self, params: ReconcileOrder) -> None:
        self._saga, self._queue = params.saga, params.task_queue
        self._number = 0

    def look(self) -> ActivityHandle[WhatIsOpen]:
        """Read the unresolved steps from the ledger."""
        return self._start(LOOK, SagaOrder(saga=self._saga, epoch=0), "look", "list unresolved steps")

    def take(self, step: OpenStep, action: Verb, decision: Word, epoch: int) -> ActivityHandle[WordTaken]:
        """Check an operator's decision against the lookup and record it."""
        params = WordOrder(**self._effect(step, epoch).model_dump(), verb=action, word=decision)
        summary = f"{action} by {decision.who}: {decision.note or ''}"
        within = timedelta(seconds=10 + (step.reversal.start_to_close if step.reversal else 0))
        return self._start(TAKE_WORD, params, f"{step.step}/{action}", summary, within=within)

    def undo(
        self, step: OpenStep, reversal: Reversal, epoch: int, *, tries: int
    ) -> ActivityHandle[Restoration]:
        """Undo a step. After failed attempts, run the lookup first in case the effect is already gone.

        The lookup is skipped after a conflict, because it does not compare state the way a compensation does.
        """
        params = UndoOrder(
            **self._effect(step, epoch).model_dump(),
            last_try=step.undo_try + tries,
            look_first=step.how is HowOpen.FAILED,
        )
        activity_id, summary, name = (
            self._id(f"{step.step}/undo"),
            f"undo: {step.summary}",
            reversal.compensate,
        )
        return _step_activities.by_record(
            str(name),
            params,
            Restoration,
            activity_id,
            summary,
            reversal=reversal,
            queue=self._queue,
            times=2,
        )

    def settle(self, step: OpenStep, reversal: Reversal, epoch: int) -> ActivityHandle[StepAnswer]:
        """Repeat the lookup for a step that is in doubt."""
        params, summary = self._effect(step, epoch), f"look up outcome: {step.summary}"
        activity_id, name = self._id(f"{step.step}/settle"), reversal.settle
        return _step_activities.by_record(
            name, params, StepAnswer, activity_id, summary, reversal=reversal, queue=self._queue
        )

    def give_up(self, step: OpenStep, epoch: int) -> ActivityHandle[None]:
        """Record that an applied step cannot be undone."""
        params = UndoOrder(**self._effect(step, epoch).model_dump())
        return self._start(GIVE_UP, params, f"{step.step}/give-up", f"cannot be undone: {step.summary}")

    def alert(self, channel: str, alert: Alert, limit: timedelta) -> ActivityHandle[None]:
        """Send an alert to one channel, retrying for up to `limit`. Cancellation waits for the current attempt."""
        params, summary = AlertOrder(channel=channel, alert=alert), f"{channel}: {alert.headline}"
        return self._start(ALERT, params, f"alert/{channel}", summary, schedule_to_close_timeout=limit)

    def close(self) -> ActivityHandle[None]:
        """Store the saga's current report in the ledger."""
        return self._start(CLOSE, SagaOrder(saga=self._saga, epoch=0), "close", "store the final report")

    def _effect(self, step: OpenStep, epoch: int) -> EffectOrder:
        return EffectOrder(saga=self._saga, epoch=epoch, step=step.step, seq=step.seq, tool=step.tool)

    def _start(
        self, spec: Errand[Asked, Told], params: Asked, name: str, summary: str, **options: Any
    ) -> ActivityHandle[Told]:
        return start_errand(spec, params, self._id(name), summary, queue=self._queue, **options)

    def _id(self, name: str) -> str:
        self._number += 1
        return f"{name}-{self._number}"


class TakenOver(Exception):
    """Another workflow has claimed the saga since the last refresh. Nothing was changed."""


async def tried(
    activities: ReconciliationActivities, step: OpenStep, epoch: int, *, tries: int, confirmed: bool = False
) -> Became:
    """Settle a step if it is in doubt, then undo it with up to `tries` attempts if it was applied.

    `confirmed` skips the lookup because an operator has confirmed the effect.

    Raises:
        EpochChangedError: Another workflow has claimed the saga.
    """
    if step.reversal is None:
        return step.state, step.known
    try:
        if step.state is RecordState.IN_DOUBT and not confirmed:
            result = await activities.settle(step, step.reversal, epoch)
            if result.state is not RecordState.APPLIED:
                return result.state, result.why or "determined by the lookup"
        return await _undone(activities, step, step.reversal, epoch, tries)
    except ActivityError as error:
        if type_of_failure(error) == TAKEN_OVER:
            raise TakenOver from error
        return RecordState.STUCK, deepest(error)


async def _undone(
    activities: ReconciliationActivities, step: OpenStep, reversal: Reversal, epoch: int, tries: int
) -> Became:
    if reversal.compensate is None:
        await activities.give_up(step, epoch)
        return RecordState.STUCK, "the step is irreversible and remains applied"
    restoration = await activities.undo(step, reversal, epoch, tries=tries)
    return RecordState.UNDONE, _in_words(restoration)


def _in_words(restoration: Restoration) -> str:
    detail = f" ({restoration.detail})" if restoration.detail else ""
    return f"{restoration.grade.value}{detail}"
