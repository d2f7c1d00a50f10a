"""Holds irreversible steps until they are approved, rejected or expired."""

# No `from __future__ import annotations`: Temporal would recompile the handlers' annotations in every run.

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
"""Added to the timer so that the request has also expired by the ledger's clock."""

_CANCELLED = "cancelled while waiting for approval; the step was not started"


def people_for(tool: AnyTool, request: object) -> int:
    """Return the number of approvers. Runs that predate approvals for `loses_if` replay without them."""
    if tool.loses(request) and not workflow.patched("rescind-asks-before-a-loss"):
        return 0
    return approvals_for(tool, request)


class Gates:
    """A saga's pending approvals and the Update handlers that decide them.

    `within` limits both the wait for a decision and how long a granted approval stays valid.
    """

    def __init__(self, context: Stack, within: timedelta) -> None:
        self._context, self._within = context, within
        self._open: dict[str, Standing] = {}
        self._asking: set[str] = set()
        self._listens = self._searchable = False
        self._words = 0

    def listen(self) -> None:
        """Handle the `approve` and `reject` Updates unless the workflow defines either. Adds no history event."""
        if any(workflow.get_update_handler(verdict) is not None for verdict in Verdict):
            return
        self._listens = True
        workflow.set_update_handler(Verdict.APPROVE, self._approve, validator=self._refuse_approve)
        workflow.set_update_handler(Verdict.REJECT, self._reject, validator=self._refuse_reject)

    async def wait(self, record: Record, *, risk: Risk, people: int, asked_by: Opinion | None = None) -> None:
        """Wait until enough distinct approvers have approved the step. `requester` counts as the first.

        Raises:
            StepFailed: The request was rejected or expired. The step is marked absent.
            SagaTakenOver: This run no longer owns the saga.
            asyncio.CancelledError: The step was cancelled and is marked absent.
        """
        self._asking.add(record.step)
        task = asyncio.ensure_future(self._answered(record, risk, people, asked_by))
        try:
            status = await self._context.in_flight.answer(record.step, task)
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
        if status.state in (GateState.GRANTED, GateState.USED):
            self._leave(record)
            return
        self._leave(record, str(status.why))
        _fail(record, ApplicationError(str(status.why), type=NOT_APPROVED, non_retryable=True))

    async def _answered(
        self, record: Record, risk: Risk, approvers: int, requester: Opinion | None
    ) -> Standing:
        params = AskOrder(
            **self._context.order(record).model_dump(),
            request=record.request,
            people=approvers,
            seconds=self._within.total_seconds(),
        )
        status = await start_errand(ASK, params, f"{params.step}/ask", f"request approval: {record.summary}")
        self._searchable, self._context.shown = status.searchable, status.shown
        if requester and not status.given and status.state is GateState.WAITING:
            digest = approval_digest(record.tool, record.request, params.key)
            status = await self._decided(record, digest, Verdict.APPROVE, requester, workflow.info().run_id)
        polls = 0
        while status.state is GateState.WAITING:
            raise_if_cancelled()
            self._show(record, risk, params, status)
            if await self._word_on(record, timedelta(seconds=status.left) + _OVERDUE):
                status = self._open[record.step]
                continue
            polls += 1
            summary = f"check approval expiry: {record.summary}"
            status = await start_errand(LOOK, params, f"{params.step}/look-{polls}", summary)
        return status

    def _show(self, record: Record, risk: Risk, params: AskOrder, status: Standing) -> None:
        if not self._open:
            self._list(WAITS_FOR.value_set(APPROVAL), STATE.value_set(Shown.WAITS))
        self._open[record.step] = status
        self._asking.discard(record.step)
        record.waits = Waiting(
            digest=approval_digest(record.tool, record.request, params.key),
            risk=risk.value,
            people=params.people,
            given=status.given,
            until=workflow.now() + timedelta(seconds=status.left),
        )
        self._context.show("running")

    def _list(self, *updates: SearchAttributeUpdate[str]) -> None:
        """Update only the search attributes that are registered in the namespace."""
        registered = {WAITS_FOR.name: self._searchable, STATE.name: self._context.is_listed}
        if supported := [update for update in updates if registered[update.key.name]]:
            workflow.upsert_search_attributes(supported)

    async def _word_on(self, record: Record, time_left: timedelta) -> bool:
        """Wait for a decision that the ledger has accepted. Return False on timeout."""
        step = record.step
        previous = self._open[step]
        try:
            await workflow.wait_condition(
                lambda: self._open[step] is not previous,
                timeout=time_left,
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
            self._context.show("running")
        else:
            self._context.turn(record, RecordState.ABSENT, error=error)

    def refuse_deaf(self, tool: str) -> None:
        """Raise `SagaRefused` if the workflow's own Update handlers make approval impossible."""
        if not self._listens:
            raise SagaRefused(
                f"{tool} needs approval, but the workflow defines its own Update handler named approve or reject. "
                "Nothing was done. Rename that handler, or list the tool in Saga(approved=...)"
            )

    def _waiting(self) -> dict[str, Waiting]:
        return {record.step: record.waits for record in self._context.records if record.waits}

    def _refuse_approve(self, argument: JsonValue) -> None:
        self._refuse(heard(Verdict.APPROVE, argument))

    def _refuse_reject(self, argument: JsonValue) -> None:
        self._refuse(heard(Verdict.REJECT, argument))

    def _refuse(self, decision: Opinion) -> None:
        if not self._comes_early(decision):
            waited_for(decision, self._waiting())

    def _comes_early(self, decision: Opinion) -> bool:
        """Return whether the request activity is still running; approvers can see the request in the ledger first."""
        return bool(self._asking) if decision.step is None else decision.step in self._asking

    async def _approve(self, argument: JsonValue) -> str:
        """Approve a pending step: {"step": "...", "who": "...", "note": "..."}."""
        return await self._take(Verdict.APPROVE, argument)

    async def _reject(self, argument: JsonValue) -> str:
        """Reject a pending step, which makes it fail: {"step": "...", "who": "...", "note": "..."}."""
        return await self._take(Verdict.REJECT, argument)

    async def _take(self, verdict: Verdict, argument: JsonValue) -> str:
        decision = heard(verdict, argument)
        if self._comes_early(decision):
            await workflow.wait_condition(lambda: not self._comes_early(decision))
        waiting = self._waiting()
        step = waited_for(decision, waiting)
        record = next(candidate for candidate in self._context.records if candidate.step == step)
        info = workflow.current_update_info()
        status = await self._decided(record, waiting[step].digest, verdict, decision, info.id if info else "")
        if status.refused:
            raise not_taken(status.refused)
        if step in self._open:
            self._open[step] = status
        return _said(step, waiting[step].people, status)

    def _decided(
        self, record: Record, digest: str, verdict: Verdict, decision: Opinion, decision_id: str
    ) -> asyncio.Task[Standing]:
        self._words += 1
        params = DecideOrder(
            **self._context.order(record).model_dump(),
            digest=digest,
            verdict=verdict,
            who=decision.who,
            note=decision.note,
            word=decision_id,
        )
        summary = f"{verdict} by {decision.who}: {record.summary}"
        return start_errand(DECIDE, params, f"{record.step}/word-{self._words}", summary)


def _said(step: str, approvers: int, status: Standing) -> str:
    if status.state is GateState.WAITING:
        more = approvers - len(status.given)
        return (
            f"{step} is approved by {'; '.join(status.given)}; it needs {more} more of {approvers} approvals"
        )
    return f"{step} is {status.why or 'approved by ' + '; '.join(status.given)}"


def _fail(record: Record, error: Exception) -> NoReturn:
    raise StepFailed(
        f"{record.step} failed: {record.error} (the step was not started)", step=record.step, absent=True
    ) from error
