"""What a reconciliation knows and does: one look, one alert, one round of tries, one person's word at a time."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, NoReturn, TypeVar

from pydantic import BaseModel, ConfigDict
from temporalio import workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError, is_cancelled_exception
from temporalio.workflow import ActivityHandle

from rescind.contract._errors import deepest, type_of_failure
from rescind.contract._models import Restoration
from rescind.ledger import HowOpen
from rescind.protocol._activity_spec import Errand
from rescind.protocol._formatting import in_markdown, table_row
from rescind.protocol._keys import provider_key
from rescind.protocol._messages import EffectOrder, Reversal, SagaOrder, StepAnswer, UndoOrder
from rescind.protocol._saga_activities import GIVE_UP, TAKEN_OVER
from rescind.protocol._search_attributes import LISTS, STATE, Shown
from rescind.protocol._states import RecordState
from rescind.protocol._system_workflows import Progress, ReconcileOrder
from rescind.reconciliation._alerts import MOST, Alert, OpenLine, Severity
from rescind.reconciliation._messages import (
    Answer,
    OpenStep,
    Verb,
    WhatIsOpen,
    Word,
    WordOrder,
    WordTaken,
    fitting,
    in_words,
    said,
    to_do,
)
from rescind.reconciliation._search_attributes import LONGEST, SAGA, SEVERITY
from rescind.saga import _step_activities
from rescind.saga._start_activity import start_errand


class AlertOrder(BaseModel):
    """Asks for one alert on one channel."""

    model_config = ConfigDict(frozen=True)

    channel: str
    alert: Alert


LOOK = Errand("rescind.look_what_is_open", SagaOrder, WhatIsOpen, is_waited_for=False)


TAKE_WORD = Errand("rescind.take_word", WordOrder, WordTaken, beats=True, is_waited_for=False)


CLOSE: Errand[SagaOrder, None] = Errand("rescind.close_reconciliation", SagaOrder, None, is_waited_for=False)


ALERT: Errand[AlertOrder, None] = Errand(
    "rescind.alert",
    AlertOrder,
    None,
    within=timedelta(seconds=30),
    tries=RetryPolicy(initial_interval=timedelta(seconds=1), maximum_interval=timedelta(minutes=1)),
)


_SOON = timedelta(seconds=5)
"""How long somebody else who has the saga is left alone before the next look."""


_LOOKS = 12


_OPEN = (RecordState.STUCK, RecordState.IN_DOUBT)


Became = tuple[RecordState, str]
"""The state of an effect after a try, and what there is to say of it."""


class Reconciliation:
    """The state of one reconciliation.

    Attributes:
        progress: What is carried on when it continues as new.
        case: What is open, as of the last look.
    """

    def __init__(self, order: ReconcileOrder) -> None:
        self.progress = order.progress.model_copy(deep=True)
        self.case: WhatIsOpen | None = None
        self._order = order
        self._work = ReconciliationActivities(order)
        self._telling = Alerts(order, self._work, self.progress)
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._looking = asyncio.Lock()
        self._severity: Severity | None = None

    async def look(self) -> WhatIsOpen:
        """Read what is open; a new effect is alerted of at once, and begins the schedule anew."""
        async with self._looking:
            closed = set(self.progress.closed)
            try:
                case = await self._work.look()
            except ActivityError as error:
                _raise_plainly(error)
            self.case = case
        self._note_what_has_gone(case, closed)
        self._note_what_is_new(case)
        self._show(case)
        return case

    def alert_if_due(self) -> None:
        """Tell people, if it is time."""
        progress, case = self.progress, self.case
        if case is None or progress.next_alert is None or workflow.now() < progress.next_alert:
            return
        progress.alerts += 1
        progress.all_alerts += 1
        progress.next_alert = workflow.now() + case.pace.before_alert(progress.alerts)
        self._telling.start(case, progress.all_alerts)

    async def retry_if_due(self) -> bool:
        """Try again what failed, newest first, if it is time; whether anything was tried."""
        progress, case = self.progress, self.case
        if case is None or progress.next_retry is None or workflow.now() < progress.next_retry:
            return False
        steps = [step for step in case.steps if step.goes_on_by_itself]
        for step in steps:
            await self._try_alone(step)
        progress.retries += 1
        progress.next_retry = workflow.now() + case.pace.before_retry(progress.retries + 1)
        return bool(steps)

    def until_due(self) -> timedelta:
        """How long there is nothing to do."""
        progress, case = self.progress, self.case
        due = [progress.next_alert]
        if case and any(step.goes_on_by_itself for step in case.steps):
            due.append(progress.next_retry)
        return max(min(filter(None, due)) - workflow.now(), timedelta(0))

    async def take(self, verb: Verb, word: Word) -> Answer:
        """Take one person's word on one effect; who comes second is told what the first has done.

        Raises:
            ApplicationError: It does not fit, and nothing was changed.
        """
        async with self._locks[word.step]:
            step = fitting(verb, word, (await self.look()).steps, self.progress.closed)
            taken = await self._taken(step, verb, word)
            state, words = taken.state, said(verb, word, taken.state)
            if verb in (Verb.RETRY, Verb.CONFIRM):
                state, why = await self._finished(step, confirmed=verb is Verb.CONFIRM)
                words = f"{state.value.replace('_', ' ')}: {why}; {verb} by {word.who}"
            self._note(step, state, words)
            disagreement = taken.seen if taken.disagrees else None
            return Answer(step=step.step, state=state, words=words, disagreement=disagreement)

    async def hush(self) -> None:
        """End what is still being told, before the workflow continues as new; the next run tells it then."""
        await self._telling.hush()
        if self._telling.cut_off:
            self.progress.next_alert = workflow.now()

    async def close(self) -> None:
        """Write the end into the ledger, and tell it to those who were alerted."""
        await self._telling.hush()
        if self.case is not None and _is_listed(self.case):
            workflow.upsert_search_attributes([STATE.value_unset()])
        if self.case is not None and self.progress.all_alerts:
            await self._work.close()
            await self._telling.end(self.case)

    async def _taken(self, step: OpenStep, verb: Verb, word: Word) -> WordTaken:
        assert self.case is not None  # noqa: S101  (the caller has looked)
        try:
            return await self._work.take(step, verb, word, self.case.epoch)
        except ActivityError as error:
            _raise_plainly(error)

    async def _finished(self, step: OpenStep, *, confirmed: bool) -> Became:
        """Try until the saga is nobody else's, or the effect is not open any more."""
        for _ in range(_LOOKS):
            assert self.case is not None  # noqa: S101  (the caller has looked)
            try:
                epoch, tries = self.case.epoch, step.tries
                return await tried(self._work, step, epoch, tries=tries, confirmed=confirmed)
            except TakenOver:
                await workflow.sleep(_SOON)
                await self.look()
        return RecordState.UNDOING, "somebody else has taken the saga over and undoes it"

    async def _try_alone(self, step: OpenStep) -> None:
        async with self._locks[step.step]:
            assert self.case is not None  # noqa: S101  (the caller has looked)
            if step not in self.case.steps:
                return  # a person was faster
            try:
                state, words = await tried(self._work, step, self.case.epoch, tries=1)
            except TakenOver:
                return
            self._note(step, state, f"{state.value.replace('_', ' ')}: {words}; tried by itself")

    def _note(self, step: OpenStep, state: RecordState, words: str) -> None:
        if state in _OPEN:
            workflow.logger.error("%s needs a person still: %s", step.step, words)
        else:
            workflow.logger.warning("%s is closed: %s", step.step, words)
            self.progress.close(step.step, words)

    def _note_what_has_gone(self, case: WhatIsOpen, closed: set[str]) -> None:
        """Note what is not open any more, and what is again: of those that were closed when the look began."""
        names = {step.step for step in case.steps}
        for name in self.progress.seen:
            if name in names or name in self.progress.closed or self._is_busy(name):
                continue
            if case.total == len(case.steps):
                self.progress.close(name, "by somebody else; the ledger has what became of it")
        for name in names & closed:
            self.progress.closed.pop(name)

    def _note_what_is_new(self, case: WhatIsOpen) -> None:
        progress, now = self.progress, workflow.now()
        new = [step for step in case.steps if step.step not in progress.seen]
        busy = [name for name in progress.seen if self._is_busy(name)]
        progress.seen = sorted({*(step.step for step in case.steps), *busy})
        if new:
            progress.alerts, progress.next_alert = 0, now
        if any(step.goes_on_by_itself for step in new):
            progress.retries, progress.next_retry = 0, now + case.pace.before_retry(1)

    def _is_busy(self, step: str) -> bool:
        return step in self._locks and self._locks[step].locked()

    def _show(self, case: WhatIsOpen) -> None:
        reference = self._order.reference or self._order.saga.rpartition("/")[0]
        workflow.set_current_details(details(case, self.progress, reference, self._telling.untold))
        if case.steps and severity(case) is not self._severity:
            self._severity = severity(case)
            saga = self._order.saga.encode()[:LONGEST].decode(errors="ignore")
            found_by = [SAGA.value_set(saga), SEVERITY.value_set(self._severity.value)]
            state = [STATE.value_set(Shown.NEEDS_PERSON)] if _is_listed(case) else []
            workflow.upsert_search_attributes([*found_by, *state])


def _is_listed(case: WhatIsOpen) -> bool:
    """Whether the Web UI's list says what the saga is: the namespace has the search attribute for it."""
    return case.shown and workflow.patched(LISTS)


def _raise_plainly(error: ActivityError) -> NoReturn:
    """The failure itself, without the activity around it."""
    if is_cancelled_exception(error):
        raise error
    raise ApplicationError(deepest(error), type=type_of_failure(error), non_retryable=True) from error


def details(case: WhatIsOpen, progress: Progress, reference: str, untold: Mapping[str, str]) -> str:
    """What is open, since when, what is known and what to do; then what was said and what comes next."""
    lines = [f"**{in_markdown(reference)}: {case.total} open**", ""]
    if case.error:
        where = f" at {in_markdown(case.failed_at)}" if case.failed_at else ""
        lines += [f"The saga failed{where}: {in_markdown(case.error)}", ""]
    if case.steps:
        lines += [
            "| step | what | state | since (UTC) | what is known | what to do |",
            "|---|---|---|---|---|---|",
        ]
        lines += [_row(step) for step in case.steps[:MOST]]
    if case.total > MOST:
        lines += ["", f"and {case.total - MOST} more"]
    if case.steps:
        lines += ["", *_next(case.steps, progress)]
    if progress.closed:
        lines += [
            "",
            "Closed:",
            "",
            *(f"- {in_markdown(f'{step}: {words}')}" for step, words in progress.closed.items()),
        ]
    lines += [f"\nNot told by {in_markdown(f'{channel}: {why}')}" for channel, why in untold.items()]
    return "\n".join(lines)


def _row(step: OpenStep) -> str:
    since = f"{step.since:%Y-%m-%d %H:%M}"
    return table_row((step.step, step.summary, in_words(step.how), since, step.known, to_do(step.how)))


def _next(steps: Sequence[OpenStep], progress: Progress) -> list[str]:
    lines = [f"Next alert: {_time(progress.next_alert)} UTC"] if progress.next_alert else []
    if progress.next_retry and any(step.goes_on_by_itself for step in steps):
        lines.append(f", next try by itself: {_time(progress.next_retry)} UTC")
    return ["".join(lines)]


def _time(moment: datetime) -> str:
    return f"{moment:%Y-%m-%d %H:%M:%S}"


Asked = TypeVar("Asked")


Told = TypeVar("Told")


class ReconciliationActivities:
    """The activities of one reconciliation.

    Args:
        order: Which saga, and on which queue its tools are known.
    """

    def __init__(self, order: ReconcileOrder) -> None:
        self._saga, self._queue = order.saga, order.task_queue
        self._number = 0

    def look(self) -> ActivityHandle[WhatIsOpen]:
        """Read what is open."""
        return self._start(LOOK, SagaOrder(saga=self._saga, epoch=0), "look", "what is open?")

    def take(self, step: OpenStep, verb: Verb, word: Word, epoch: int) -> ActivityHandle[WordTaken]:
        """Put a person's word on record, after the lookup was asked."""
        order = WordOrder(**self._effect(step, epoch).model_dump(), verb=verb, word=word)
        words = f"{verb} by {word.who}: {word.note or ''}"
        within = timedelta(seconds=10 + (step.reversal.start_to_close if step.reversal else 0))
        return self._start(TAKE_WORD, order, f"{step.step}/{verb}", words, within=within)

    def undo(
        self, step: OpenStep, reversal: Reversal, epoch: int, *, tries: int
    ) -> ActivityHandle[Restoration]:
        """Try to undo an effect. Where tries have failed its lookup is asked first, and may say that it is gone.

        After a conflict it is not: a lookup does not compare as a compensation does.
        """
        order = UndoOrder(
            **self._effect(step, epoch).model_dump(),
            last_try=step.undo_try + tries,
            look_first=step.how is HowOpen.FAILED,
        )
        activity_id, words, name = self._id(f"{step.step}/undo"), f"undo: {step.summary}", reversal.compensate
        return _step_activities.by_record(
            str(name), order, Restoration, activity_id, words, reversal=reversal, queue=self._queue, times=2
        )

    def settle(self, step: OpenStep, reversal: Reversal, epoch: int) -> ActivityHandle[StepAnswer]:
        """Ask the lookup of an effect in doubt once more."""
        order, words = self._effect(step, epoch), f"did it happen? {step.summary}"
        activity_id, name = self._id(f"{step.step}/settle"), reversal.settle
        return _step_activities.by_record(
            name, order, StepAnswer, activity_id, words, reversal=reversal, queue=self._queue
        )

    def give_up(self, step: OpenStep, epoch: int) -> ActivityHandle[None]:
        """Tell the ledger that an effect that stands can't be undone."""
        order = UndoOrder(**self._effect(step, epoch).model_dump())
        return self._start(GIVE_UP, order, f"{step.step}/give-up", f"can't be undone: {step.summary}")

    def alert(self, channel: str, alert: Alert, limit: timedelta) -> ActivityHandle[None]:
        """Tell people by one channel, with retries for so long. A cancellation waits for the try that is under way."""
        order, words = AlertOrder(channel=channel, alert=alert), f"{channel}: {alert.headline}"
        return self._start(ALERT, order, f"alert/{channel}", words, schedule_to_close_timeout=limit)

    def close(self) -> ActivityHandle[None]:
        """Write the saga's report of now into the ledger."""
        return self._start(CLOSE, SagaOrder(saga=self._saga, epoch=0), "close", "nothing is open any more")

    def _effect(self, step: OpenStep, epoch: int) -> EffectOrder:
        return EffectOrder(saga=self._saga, epoch=epoch, step=step.step, seq=step.seq, tool=step.tool)

    def _start(
        self, errand: Errand[Asked, Told], order: Asked, name: str, words: str, **options: Any
    ) -> ActivityHandle[Told]:
        return start_errand(errand, order, self._id(name), words, queue=self._queue, **options)

    def _id(self, name: str) -> str:
        self._number += 1
        return f"{name}-{self._number}"


class Alerts:
    """The alerts of one reconciliation.

    Attributes:
        untold: The channels that could not tell the last alert, and why.
        cut_off: Whether an alert was given up before every channel had told it.
    """

    def __init__(self, order: ReconcileOrder, work: ReconciliationActivities, progress: Progress) -> None:
        self.untold: dict[str, str] = {}
        self.cut_off = False
        self._order, self._work, self._progress = order, work, progress
        self._running: asyncio.Task[None] | None = None

    def start(self, case: WhatIsOpen, number: int) -> None:
        """Tell everybody, and do not wait for it; while an earlier alert is still being told, this one is left out."""
        alert = self._alert(case, number)
        log = workflow.logger.critical if alert.severity is Severity.CRITICAL else workflow.logger.error
        log("%s", alert.text)
        if self._running is None or self._running.done():
            self._running = asyncio.create_task(self._tell(case, case.channels, alert))

    async def hush(self) -> None:
        """End what is still being told; a try that is under way is waited for, since it may have told somebody."""
        if self._running is not None and not self._running.done():
            self._running.cancel()
            await workflow.wait([self._running])

    async def end(self, case: WhatIsOpen) -> None:
        """Tell those who were alerted that nothing is open any more."""
        channels = [name for name in case.channels if name in self._progress.told]
        await self._tell(case, channels, self._alert(case, 0))

    async def _tell(self, case: WhatIsOpen, channels: list[str], alert: Alert) -> None:
        await asyncio.gather(*(self._by(channel, case, alert) for channel in channels))

    async def _by(self, channel: str, case: WhatIsOpen, alert: Alert) -> None:
        try:
            await self._work.alert(channel, alert, case.pace.alert_for)
        except ActivityError as error:
            if is_cancelled_exception(error):
                self.cut_off = True
                return
            self.untold[channel] = deepest(error)
            workflow.logger.error("alert %s was not told by %s: %s", alert.key, channel, deepest(error))
        else:
            self.untold.pop(channel, None)
            if channel not in self._progress.told:
                self._progress.told.append(channel)

    def _alert(self, case: WhatIsOpen, number: int) -> Alert:
        order = self._order
        return Alert(
            key=provider_key(f"{order.saga}/alert/{workflow.info().first_execution_run_id}/{number}"),
            number=number,
            severity=severity(case),
            reference=order.reference or order.saga.rpartition("/")[0],
            saga=order.saga,
            error=case.error,
            failed_at=case.failed_at,
            total=case.total,
            effects=[_line(step) for step in case.steps[:MOST]],
            closed=[f"{step}: {words}" for step, words in self._progress.closed.items()],
        )


def severity(case: WhatIsOpen) -> Severity:
    """CRITICAL where an effect stands that has no undo."""
    return Severity.CRITICAL if any(step.is_irreversible for step in case.steps) else Severity.HIGH


def _line(step: OpenStep) -> OpenLine:
    return OpenLine(
        step=step.step,
        summary=step.summary,
        how=in_words(step.how),
        since=step.since,
        known=step.known,
        to_do=to_do(step.how),
    )


class TakenOver(Exception):
    """Somebody else has claimed the saga since the last look; nothing was changed."""


async def tried(
    work: ReconciliationActivities, step: OpenStep, epoch: int, *, tries: int, confirmed: bool = False
) -> Became:
    """Bring an effect as far as one try does.

    Args:
        work: The reconciliation's activities.
        step: The effect.
        epoch: The saga's epoch.
        tries: How often the compensation may be called.
        confirmed: A person has said that it took effect, so that it is not looked up.

    Raises:
        TakenOver: The saga is somebody else's now.
    """
    if step.reversal is None:
        return step.state, step.known
    try:
        if step.state is RecordState.IN_DOUBT and not confirmed:
            answer = await work.settle(step, step.reversal, epoch)
            if answer.state is not RecordState.APPLIED:
                return answer.state, answer.why or "its lookup says so"
        return await _undone(work, step, step.reversal, epoch, tries)
    except ActivityError as error:
        if type_of_failure(error) == TAKEN_OVER:
            raise TakenOver from error
        return RecordState.STUCK, deepest(error)


async def _undone(
    work: ReconciliationActivities, step: OpenStep, reversal: Reversal, epoch: int, tries: int
) -> Became:
    if reversal.compensate is None:
        await work.give_up(step, epoch)
        return RecordState.STUCK, "it stands and is a point of no return, which can't be undone"
    restoration = await work.undo(step, reversal, epoch, tries=tries)
    return RecordState.UNDONE, _in_words(restoration)


def _in_words(restoration: Restoration) -> str:
    detail = f" ({restoration.detail})" if restoration.detail else ""
    return f"{restoration.grade.value}{detail}"
