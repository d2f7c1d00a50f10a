"""Points of no return of one saga: each waits until people have approved or rejected it, or its time is over."""

# Annotations are not put off here: Temporal reads those of the handlers in every run, and would compile them each time.

import asyncio
from datetime import timedelta
from typing import NoReturn

from pydantic import JsonValue
from temporalio import workflow
from temporalio.common import SearchAttributeUpdate
from temporalio.exceptions import ActivityError, ApplicationError, is_cancelled_exception

from rescind.approvals._decisions import (
    NOT_APPROVED,
    Opinion,
    Verdict,
    approvals_for,
    heard,
    not_taken,
    waited_for,
)
from rescind.approvals._messages import (
    APPROVAL,
    ASK,
    DECIDE,
    LOOK,
    WAITS_FOR,
    AskOrder,
    DecideOrder,
    Standing,
)
from rescind.contract._catalogue import AnyTool
from rescind.contract._errors import SagaRefused, SagaTakenOver, StepFailed, deepest, type_of_failure
from rescind.contract._tool import Risk
from rescind.protocol._activity_spec import short
from rescind.protocol._keys import approval_digest
from rescind.protocol._saga_activities import TAKEN_OVER
from rescind.protocol._search_attributes import STATE, Shown
from rescind.protocol._states import GateState, RecordState
from rescind.protocol._step_record import Record, Waiting
from rescind.saga._concurrency import raise_if_evicted
from rescind.saga._start_activity import start_errand
from rescind.saga._state import Stack
from rescind.saga._step import raise_if_cancelled

_OVERDUE = timedelta(milliseconds=50)
"""Added to the time that is left, so that the ledger's clock agrees that it is over."""


_CANCELLED = "cancelled while it waited for approval; nothing of it was begun"


def people_for(tool: AnyTool, request: object) -> int:
    """How many people have to approve a step; a run that went on without asking before a loss goes on so."""
    if tool.loses(request) and not workflow.patched("rescind-asks-before-a-loss"):
        return 0
    return approvals_for(tool, request)


class Gates:
    """The steps of one saga that wait for people, and the Updates that answer them.

    Args:
        stack: The saga's stack.
        within: How long people may take, and then how long their approval may wait until it is used.
    """

    def __init__(self, stack: Stack, within: timedelta) -> None:
        self._stack, self._within = stack, within
        self._open: dict[str, Standing] = {}
        self._asking: set[str] = set()
        self._listens = self._searchable = False
        self._words = 0

    def listen(self) -> None:
        """Take the Updates `approve` and `reject`, unless the workflow has its own; no event is written."""
        if any(workflow.get_update_handler(each) is not None for each in Verdict):
            return
        self._listens = True
        workflow.set_update_handler(Verdict.APPROVE, self._approve, validator=self._refuse_approve)
        workflow.set_update_handler(Verdict.REJECT, self._reject, validator=self._refuse_reject)

    async def wait(self, record: Record, *, risk: Risk, people: int, asked_by: Opinion | None = None) -> None:
        """Return when people have approved the step; until then nothing of it is begun.

        Args:
            record: The step.
            risk: Its tool's.
            people: How many different people have to approve it.
            asked_by: Whoever wants it done, as the first of them.

        Raises:
            StepFailed: It was rejected, or nobody has approved it in time; the record is absent.
            SagaTakenOver: The ledger says that this run may not go on.
            asyncio.CancelledError: The step was cancelled; the record is absent.
        """
        self._asking.add(record.step)
        task = asyncio.ensure_future(self._answered(record, risk, people, asked_by))
        try:
            answer = await self._stack.in_flight.answer(record.step, task)
        except ActivityError as error:
            if is_cancelled_exception(error):
                self._leave(record, _CANCELLED)
                raise asyncio.CancelledError from error
            self._leave(record, deepest(error))
            if type_of_failure(error) == TAKEN_OVER:
                raise SagaTakenOver(deepest(error)) from error
            _fail(record, error)
        except asyncio.CancelledError:
            raise_if_evicted()
            self._leave(record, _CANCELLED)
            raise
        if answer.state in (GateState.GRANTED, GateState.USED):
            self._leave(record)
            return
        self._leave(record, str(answer.why))
        _fail(record, ApplicationError(str(answer.why), type=NOT_APPROVED, non_retryable=True))

    async def _answered(self, record: Record, risk: Risk, people: int, asked_by: Opinion | None) -> Standing:
        order = AskOrder(
            **self._stack.order(record).model_dump(),
            request=record.request,
            people=people,
            seconds=self._within.total_seconds(),
        )
        answer = await start_errand(
            ASK, order, f"{order.step}/ask", f"ask people to approve: {record.summary}"
        )
        self._searchable, self._stack.shown = answer.searchable, answer.shown
        if asked_by and not answer.given and answer.state is GateState.WAITING:
            digest = approval_digest(record.tool, record.request, order.key)
            answer = await self._decided(record, digest, Verdict.APPROVE, asked_by, workflow.info().run_id)
        looks = 0
        while answer.state is GateState.WAITING:
            raise_if_cancelled()
            self._show(record, risk, order, answer)
            if await self._word_on(record, timedelta(seconds=answer.left) + _OVERDUE):
                answer = self._open[record.step]
                continue
            looks += 1
            words = f"approved in time? {record.summary}"
            answer = await start_errand(LOOK, order, f"{order.step}/look-{looks}", words)
        return answer

    def _show(self, record: Record, risk: Risk, order: AskOrder, answer: Standing) -> None:
        if not self._open:
            self._list(WAITS_FOR.value_set(APPROVAL), STATE.value_set(Shown.WAITS))
        self._open[record.step] = answer
        self._asking.discard(record.step)
        record.waits = Waiting(
            digest=approval_digest(record.tool, record.request, order.key),
            risk=risk.value,
            people=order.people,
            given=answer.given,
            until=workflow.now() + timedelta(seconds=answer.left),
        )
        self._stack.show("running")

    def _list(self, *updates: SearchAttributeUpdate[str]) -> None:
        """Let the lists of workflows say it, in those attributes that the namespace has."""
        known = {WAITS_FOR.name: self._searchable, STATE.name: self._stack.is_listed}
        if there := [each for each in updates if known[each.key.name]]:
            workflow.upsert_search_attributes(there)

    async def _word_on(self, record: Record, within: timedelta) -> bool:
        """Wait for a person's word that the ledger has taken; False when the time is over."""
        step = record.step
        known = self._open[step]
        try:
            await workflow.wait_condition(
                lambda: self._open[step] is not known,
                timeout=within,
                timeout_summary=short(f"{step} waits for approval: {record.summary}"),
            )
        except TimeoutError:
            return False
        return True

    def _leave(self, record: Record, error: str | None = None) -> None:
        record.waits = None
        self._asking.discard(record.step)
        if self._open.pop(record.step, None) and not self._open:
            self._list(WAITS_FOR.value_unset(), STATE.value_unset())
        if error is None:
            self._stack.show("running")
        else:
            self._stack.turn(record, RecordState.ABSENT, error=error)

    def refuse_deaf(self, tool: str) -> None:
        """Refuse a step that would wait for ever.

        Raises:
            SagaRefused: The workflow has Updates of its own by the names of ours.
        """
        if not self._listens:
            raise SagaRefused(
                f"{tool} has to wait for people, and nobody can approve it: the workflow has an Update handler "
                "of its own named approve or reject. Nothing was done. Give that another name, or name the tool among "
                "the approved ones"
            )

    def _waiting(self) -> dict[str, Waiting]:
        return {each.step: each.waits for each in self._stack.records if each.waits}

    def _refuse_approve(self, word: JsonValue) -> None:
        self._refuse(heard(Verdict.APPROVE, word))

    def _refuse_reject(self, word: JsonValue) -> None:
        self._refuse(heard(Verdict.REJECT, word))

    def _refuse(self, opinion: Opinion) -> None:
        if not self._comes_early(opinion):
            waited_for(opinion, self._waiting())

    def _comes_early(self, opinion: Opinion) -> bool:
        """Whether people know of a question that this run hears of next: they read the ledger, too."""
        return bool(self._asking) if opinion.step is None else opinion.step in self._asking

    async def _approve(self, word: JsonValue) -> str:
        """Let a step that can't be undone be begun: {"step": "...", "who": "...", "note": "..."}."""
        return await self._take(Verdict.APPROVE, word)

    async def _reject(self, word: JsonValue) -> str:
        """Refuse a step that can't be undone; the saga is undone: {"step": "...", "who": "...", "note": "..."}."""
        return await self._take(Verdict.REJECT, word)

    async def _take(self, verdict: Verdict, word: JsonValue) -> str:
        opinion = heard(verdict, word)
        if self._comes_early(opinion):
            await workflow.wait_condition(lambda: not self._comes_early(opinion))
        waiting = self._waiting()
        step = waited_for(opinion, waiting)
        record = next(each for each in self._stack.records if each.step == step)
        info = workflow.current_update_info()
        answer = await self._decided(record, waiting[step].digest, verdict, opinion, info.id if info else "")
        if answer.refused:
            raise not_taken(answer.refused)
        if step in self._open:
            self._open[step] = answer
        return _said(step, waiting[step].people, answer)

    def _decided(
        self, record: Record, digest: str, verdict: Verdict, opinion: Opinion, word: str
    ) -> asyncio.Task[Standing]:
        self._words += 1
        order = DecideOrder(
            **self._stack.order(record).model_dump(),
            digest=digest,
            verdict=verdict,
            who=opinion.who,
            note=opinion.note,
            word=word,
        )
        words = f"{verdict} by {opinion.who}: {record.summary}"
        return start_errand(DECIDE, order, f"{record.step}/word-{self._words}", words)


def _said(step: str, people: int, answer: Standing) -> str:
    if answer.state is GateState.WAITING:
        more = people - len(answer.given)
        return f"{step} is approved by {'; '.join(answer.given)}; it takes {more} more of {people}"
    return f"{step} is {answer.why or 'approved by ' + '; '.join(answer.given)}"


def _fail(record: Record, error: Exception) -> NoReturn:
    raise StepFailed(
        f"{record.step} failed: {record.error} (nothing of it was begun)", step=record.step, absent=True
    ) from error
