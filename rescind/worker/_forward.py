"""The activity around a tool's forward activity: begin, call, finish."""

from __future__ import annotations

import asyncio
import math
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, NoReturn, assert_never

import stamina
from pydantic import JsonValue
from temporalio import activity

from rescind.contract._catalogue import AnyTool, activity_names
from rescind.contract._errors import cause_of
from rescind.contract._models import Absent, Applied, Call, Repeat, Result, Unknown
from rescind.contract._tool import SLACK
from rescind.evidence import REFUSED, Evidence, NothingHappened, Unproven, weigh
from rescind.evidence._classification import AttemptOutcome
from rescind.ledger import (
    Busy,
    EffectFenced,
    Finished,
    Go,
    LedgerError,
    LedgerUnavailable,
    Refused,
    Replay,
    TakenOver,
)
from rescind.protocol._keys import approval_digest, request_digest
from rescind.protocol._messages import PAYLOAD_LIMIT, EffectOrder, ForwardOrder, StepAnswer, says_changed
from rescind.protocol._states import RecordState
from rescind.worker._attempt import Attempt, refuse_to_store
from rescind.worker._call import ask_before_the_call, checked_call
from rescind.worker._failures import (
    TooLate,
    contract_broken,
    in_flight,
    read_too_large,
    refused_by_ledger,
    taken_over,
    too_large,
    weighed,
    words_of,
)
from rescind.worker._heartbeats import count_for_no_try, try_number
from rescind.worker._result import Written, written
from rescind.worker._runtime import (
    Toolbox,
    deadline,
    disturbed,
    limit_of,
    refuse_a_plain_call,
    to_its_end,
)

_RETRYING = stamina.AsyncRetryingCaller(attempts=5, timeout=SLACK).on(LedgerUnavailable)


def forward_activity(tool: AnyTool, toolbox: Toolbox) -> Any:
    """The activity that a worker registers for a tool's forward activity, under the same name."""

    @activity.defn(name=activity_names(tool)["forward"])
    async def forward(order: ForwardOrder) -> StepAnswer:
        return await to_its_end(_Forward(tool, toolbox, order).run(), beats_itself=order.beats_itself)

    return forward


class _Forward:
    """One attempt of one step."""

    def __init__(self, tool: AnyTool, toolbox: Toolbox, order: ForwardOrder) -> None:
        self.tool, self.toolbox, self.order = tool, toolbox, order
        self.at = toolbox.address(order)
        self.limit = limit_of(tool)
        self.ends = deadline(self.limit)
        self.number = self.tries = 0
        most = 0 if tool.retriable else tool.retries.tries
        self.most = (most if order.tries is None else order.tries) or math.inf

    async def run(self) -> StepAnswer:
        call = checked_call(self.tool, self.order)
        async with self.toolbox.place(self.tool):
            return await self._run(call)

    async def _run(self, call: Call[Any]) -> StepAnswer:
        begun = await self._begin()
        match begun:
            case Replay():
                return self._answer(written(self.tool, begun.result))
            case Busy():
                raise in_flight(begun.wait)
            case Refused():
                raise refused_by_ledger(begun, self.order.step)
            case Go():
                return await self._act(call, begun)
        assert_never(begun)

    async def _begin(self) -> Go | Replay | Busy | Refused:
        order = self.order
        try:
            return await self.toolbox.ledger.begin(
                self.at,
                tool=self.tool.name,
                version=self.tool.version,
                repeat=self.tool.repeats,
                digest=request_digest(self.tool.name, order.request),
                request=order.request,
                ttl=(self.limit + SLACK + self.tool.late_for).total_seconds(),
                owner=activity.info().workflow_run_id or "",
                approval=self._approval(),
            )
        except TakenOver as error:
            raise taken_over(error) from error

    def _approval(self) -> JsonValue:
        """Who has approved it beforehand, or the digest of what people were asked for."""
        order = self.order
        if not order.asked:
            return order.approval
        return {"digest": approval_digest(self.tool.name, order.request, order.key)}

    async def _act(self, call: Call[Any], begun: Go) -> StepAnswer:
        self.number, self.tries = begun.attempt, begun.tries
        attempt = Attempt(begun.before, self._store, self.ends, asyncio.get_running_loop())
        try:
            self._refuse_past_the_tries()
            result, recovered = await self._result(call, attempt, begun)
        except Exception as error:  # noqa: BLE001  (whatever a tool raises is weighed, recorded and passed on)
            await self._failed(error)
        return await self._applied(result, recovered=recovered)

    async def _result(self, call: Call[Any], attempt: Attempt, begun: Go) -> tuple[Any, bool]:
        """The call's result, and whether it is that of an earlier attempt, recovered by the lookup."""
        untouched, limit = begun.proven, self.limit
        if begun.ask:
            found = await self._found(call, attempt)
            if isinstance(found, Applied) and not found.partial:
                return found.result, True
            untouched = isinstance(found, Absent)
        if untouched and self.tool.check:
            limit -= await ask_before_the_call(self.tool, self.toolbox, call, attempt, limit=limit)
        return await self.toolbox.run(disturbed(self.tool.forward), call, attempt, limit=limit), False

    async def _found(self, call: Call[Any], attempt: Attempt) -> Applied[Any] | Absent:
        """Ask what became of the earlier attempts."""
        limit = min(self.limit, self.tool.undo_timeout)
        answer = await self.toolbox.look_up(self.tool, call, attempt, limit=limit)
        if isinstance(answer, Unknown):
            raise Unproven(
                f"an earlier attempt may have taken effect, and the lookup can't tell: {answer.why}"
            )
        return answer

    async def _store(self, before: JsonValue) -> JsonValue:
        return await self.toolbox.ledger.remember(self.at, self.number, before)

    async def _applied(self, result: Any, *, recovered: bool) -> StepAnswer:
        """Put on record that the effect stands, whatever the tool has answered."""
        told = written(self.tool, result)
        changed = not isinstance(result, Result) or result.changed
        try:
            await self._report_applied(told, changed=changed, found=recovered)
        except LedgerUnavailable:
            raise  # an unproven attempt, which is looked up
        except LedgerError as error:
            told = Written(None, f"answered something that the ledger does not take: {words_of(error)}")
            await self._report_applied(told, changed=changed, found=recovered)
        return self._answer(told, changed=changed, recovered=recovered)

    async def _report_applied(self, told: Written, *, changed: bool, found: bool) -> None:
        why = told.why if told.value is None else None
        await self._finish(AttemptOutcome.APPLIED, result=told.value, changed=changed, found=found, error=why)

    def _answer(self, told: Written, *, changed: bool = True, recovered: bool = False) -> StepAnswer:
        if told.why:
            words = f"{self.tool.name} has acted and {told.why}; the effect is on record and is undone or handed to a "
            raise contract_broken(f"{words}person", state=RecordState.APPLIED)
        if told.size > PAYLOAD_LIMIT:
            raise too_large(self.tool.name)
        changed = changed and says_changed(told.value)
        answer = StepAnswer(
            state=RecordState.APPLIED, result=told.value, changed=changed, recovered=recovered
        )
        info = activity.info()
        if not info.is_local:
            return answer
        seconds = (datetime.now(UTC) - info.scheduled_time).total_seconds()
        order = EffectOrder(**{name: getattr(self.order, name) for name in EffectOrder.model_fields})
        return answer.model_copy(update={"seconds": seconds, "order": order})

    async def _failed(self, error: Exception) -> NoReturn:
        evidence = REFUSED if isinstance(error, EffectFenced) else weigh(error, self.tool.proves)
        unmade = isinstance(error, TooLate)
        last = not unmade and (not evidence.try_again or self._is_last(evidence))
        evidence = Evidence(evidence.nothing_happened, not last, evidence.retry_after)
        outcome = AttemptOutcome.UNMADE if unmade else evidence.outcome
        finished = await self._finish(outcome, error=f"{type(error).__name__}: {words_of(error)}")
        raise weighed(error, evidence, finished.state) from cause_of(error)

    def _refuse_past_the_tries(self) -> None:
        """The attempt that was to be the last one has not reported, so nothing has ended the step with it.

        A step that is begun anew, as after a reset, has a number from before, and all of its attempts to come.
        """
        tries = self.most
        if min(self.tries, activity.info().attempt) > tries:
            raise NothingHappened(
                f"all {tries} attempts have begun, and the last one has not reported. Nothing was sent this time; what "
                "became of them is asked next"
            )

    def _is_last(self, evidence: Evidence) -> bool:
        """Whether no further attempt is made: the tries are used up, or the tool is never called twice."""
        if self.tool.repeats is Repeat.NEVER and not evidence.nothing_happened:
            return True
        return self.tries >= self.most

    async def _finish(
        self,
        outcome: AttemptOutcome,
        *,
        result: JsonValue = None,
        changed: bool = True,
        found: bool = False,
        error: str | None = None,
    ) -> Finished:
        """Tell the ledger, and try again while it is away: a lost report leaves the attempt unproven."""

        async def report() -> Finished:
            return await self.toolbox.ledger.finish(
                self.at,
                self.number,
                outcome,
                result=result,
                changed=changed,
                found=found,
                late=self.tool.late_for.total_seconds(),
                error=error,
            )

        with suppress(LedgerUnavailable):
            return await report()
        return await _RETRYING(report)


def read_activity(tool: AnyTool, toolbox: Toolbox) -> Any:
    """The activity that a worker registers for a read-only tool, under the same name."""

    @activity.defn(name=activity_names(tool)["forward"])
    async def read(order: ForwardOrder) -> StepAnswer:
        return await to_its_end(_read(tool, toolbox, order), beats_itself=order.beats_itself)

    return read


async def _read(tool: AnyTool, toolbox: Toolbox, order: ForwardOrder) -> StepAnswer:
    refuse_a_plain_call(order)
    limit = limit_of(tool)
    attempt = Attempt(None, refuse_to_store, deadline(limit), asyncio.get_running_loop())
    call = checked_call(tool, order)
    if try_number() > tool.retries.tries:
        silent = TimeoutError(
            f"none of its {tool.retries.tries} attempts has answered in time; it only reads"
        )
        raise weighed(silent, REFUSED, RecordState.ABSENT)
    async with toolbox.place(tool):
        try:
            result = await toolbox.run(disturbed(tool.forward), call, attempt, limit=limit)
        except TooLate as error:
            await count_for_no_try()
            raise weighed(error, error.evidence, RecordState.ABSENT) from None
        except Exception as error:  # noqa: BLE001  (whatever a tool raises is weighed and passed on)
            evidence = weigh(error, tool.proves)
            again = evidence.try_again and try_number() < tool.retries.tries
            evidence = Evidence(evidence.nothing_happened, again, evidence.retry_after)
            raise weighed(error, evidence, RecordState.ABSENT) from cause_of(error)
    told = written(tool, result)
    if told.why:
        raise contract_broken(f"{tool.name} has {told.why}; it only reads", state=RecordState.ABSENT)
    if told.size > PAYLOAD_LIMIT:
        raise read_too_large(tool.name)
    return StepAnswer(state=RecordState.APPLIED, result=told.value, changed=False)
