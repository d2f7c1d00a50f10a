"""Wraps a tool's forward activity: record the attempt, call the tool, record the outcome."""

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


def forward_activity(tool: AnyTool, runtime: Toolbox) -> Any:
    """Return the wrapper that is registered under the name of the tool's forward activity."""

    @activity.defn(name=activity_names(tool)["forward"])
    async def forward(params: ForwardOrder) -> StepAnswer:
        return await to_its_end(_Forward(tool, runtime, params).run(), beats_itself=params.beats_itself)

    return forward


class _Forward:
    """One attempt of one step."""

    def __init__(self, tool: AnyTool, runtime: Toolbox, params: ForwardOrder) -> None:
        self.tool, self.toolbox, self.order = tool, runtime, params
        self.at = runtime.address(params)
        self.limit = limit_of(tool)
        self.ends = deadline(self.limit)
        self.number = self.tries = 0
        default_limit = 0 if tool.retriable else tool.retries.tries
        self.most = (default_limit if params.tries is None else params.tries) or math.inf

    async def run(self) -> StepAnswer:
        call = checked_call(self.tool, self.order)
        async with self.toolbox.place(self.tool):
            return await self._run(call)

    async def _run(self, call: Call[Any]) -> StepAnswer:
        admission = await self._begin()
        match admission:
            case Replay():
                return self._answer(written(self.tool, admission.result))
            case Busy():
                raise in_flight(admission.wait)
            case Refused():
                raise refused_by_ledger(admission, self.order.step)
            case Go():
                return await self._act(call, admission)
        assert_never(admission)

    async def _begin(self) -> Go | Replay | Busy | Refused:
        params = self.order
        try:
            return await self.toolbox.ledger.begin(
                self.at,
                tool=self.tool.name,
                version=self.tool.version,
                repeat=self.tool.repeats,
                digest=request_digest(self.tool.name, params.request),
                request=params.request,
                ttl=(self.limit + SLACK + self.tool.late_for).total_seconds(),
                owner=activity.info().workflow_run_id or "",
                approval=self._approval(),
            )
        except TakenOver as error:
            raise taken_over(error) from error

    def _approval(self) -> JsonValue:
        """Return the pre-approval, or the digest of the approval request if one was made."""
        params = self.order
        if not params.asked:
            return params.approval
        return {"digest": approval_digest(self.tool.name, params.request, params.key)}

    async def _act(self, call: Call[Any], admission: Go) -> StepAnswer:
        self.number, self.tries = admission.attempt, admission.tries
        attempt = Attempt(admission.before, self._store, self.ends, asyncio.get_running_loop())
        try:
            self._refuse_past_the_tries()
            result, recovered = await self._result(call, attempt, admission)
        except Exception as error:  # noqa: BLE001  (every tool error is classified, recorded and re-raised)
            await self._failed(error)
        return await self._applied(result, recovered=recovered)

    async def _result(self, call: Call[Any], attempt: Attempt, admission: Go) -> tuple[Any, bool]:
        """Return the result and whether the lookup recovered it from an earlier attempt."""
        untouched, limit = admission.proven, self.limit
        if admission.ask:
            lookup_result = await self._found(call, attempt)
            if isinstance(lookup_result, Applied) and not lookup_result.partial:
                return lookup_result.result, True
            untouched = isinstance(lookup_result, Absent)
        if untouched and self.tool.check:
            limit -= await ask_before_the_call(self.tool, self.toolbox, call, attempt, limit=limit)
        return await self.toolbox.run(disturbed(self.tool.forward), call, attempt, limit=limit), False

    async def _found(self, call: Call[Any], attempt: Attempt) -> Applied[Any] | Absent:
        limit = min(self.limit, self.tool.undo_timeout)
        lookup_result = await self.toolbox.look_up(self.tool, call, attempt, limit=limit)
        if isinstance(lookup_result, Unknown):
            raise Unproven(
                f"an earlier attempt may have taken effect, and the lookup was inconclusive: {lookup_result.why}"
            )
        return lookup_result

    async def _store(self, before: JsonValue) -> JsonValue:
        return await self.toolbox.ledger.remember(self.at, self.number, before)

    async def _applied(self, result: Any, *, recovered: bool) -> StepAnswer:
        """Record the effect as applied, even if the tool returned an invalid result."""
        serialized = written(self.tool, result)
        changed = not isinstance(result, Result) or result.changed
        try:
            await self._report_applied(serialized, changed=changed, found=recovered)
        except LedgerUnavailable:
            raise  # the outcome stays unknown until a lookup settles it
        except LedgerError as error:
            serialized = Written(None, f"returned a value that the ledger cannot store: {words_of(error)}")
            await self._report_applied(serialized, changed=changed, found=recovered)
        return self._answer(serialized, changed=changed, recovered=recovered)

    async def _report_applied(self, serialized: Written, *, changed: bool, found: bool) -> None:
        reason = serialized.why if serialized.value is None else None
        await self._finish(
            AttemptOutcome.APPLIED, result=serialized.value, changed=changed, found=found, error=reason
        )

    def _answer(self, serialized: Written, *, changed: bool = True, recovered: bool = False) -> StepAnswer:
        if serialized.why:
            message = f"{self.tool.name} took effect but {serialized.why}; the effect is recorded"
            raise contract_broken(
                f"{message} and will be undone or escalated to an operator", state=RecordState.APPLIED
            )
        if serialized.size > PAYLOAD_LIMIT:
            raise too_large(self.tool.name)
        changed = changed and says_changed(serialized.value)
        step_result = StepAnswer(
            state=RecordState.APPLIED, result=serialized.value, changed=changed, recovered=recovered
        )
        info = activity.info()
        if not info.is_local:
            return step_result
        seconds = (datetime.now(UTC) - info.scheduled_time).total_seconds()
        step_ref = EffectOrder(**{name: getattr(self.order, name) for name in EffectOrder.model_fields})
        return step_result.model_copy(update={"seconds": seconds, "order": step_ref})

    async def _failed(self, error: Exception) -> NoReturn:
        evidence = REFUSED if isinstance(error, EffectFenced) else weigh(error, self.tool.proves)
        not_sent = isinstance(error, TooLate)
        is_last = not not_sent and (not evidence.try_again or self._is_last(evidence))
        evidence = Evidence(evidence.nothing_happened, not is_last, evidence.retry_after)
        outcome = AttemptOutcome.UNMADE if not_sent else evidence.outcome
        finished = await self._finish(outcome, error=f"{type(error).__name__}: {words_of(error)}")
        raise weighed(error, evidence, finished.state) from cause_of(error)

    def _refuse_past_the_tries(self) -> None:
        """Enforce the attempt limit when the last allowed attempt died without failing the step.

        After a workflow reset the ledger's count continues, but the step gets a full set of attempts again.
        """
        max_attempts = self.most
        if min(self.tries, activity.info().attempt) > max_attempts:
            raise NothingHappened(
                f"all {max_attempts} attempts were started and the last did not report an outcome. No further call "
                "was sent; the step will be settled next"
            )

    def _is_last(self, evidence: Evidence) -> bool:
        """Return True if the attempts are exhausted, or the call may have taken effect and must not be repeated."""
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
        """Record the outcome, retrying while the ledger is unavailable. If this fails, the outcome stays unknown."""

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


def read_activity(tool: AnyTool, runtime: Toolbox) -> Any:
    """Return the wrapper that is registered under the name of a read-only tool's activity."""

    @activity.defn(name=activity_names(tool)["forward"])
    async def read(params: ForwardOrder) -> StepAnswer:
        return await to_its_end(_read(tool, runtime, params), beats_itself=params.beats_itself)

    return read


async def _read(tool: AnyTool, runtime: Toolbox, params: ForwardOrder) -> StepAnswer:
    refuse_a_plain_call(params)
    limit = limit_of(tool)
    attempt = Attempt(None, refuse_to_store, deadline(limit), asyncio.get_running_loop())
    call = checked_call(tool, params)
    if try_number() > tool.retries.tries:
        timeout_error = TimeoutError(f"all {tool.retries.tries} attempts of the read-only tool timed out")
        raise weighed(timeout_error, REFUSED, RecordState.ABSENT)
    async with runtime.place(tool):
        try:
            result = await runtime.run(disturbed(tool.forward), call, attempt, limit=limit)
        except TooLate as error:
            await count_for_no_try()
            raise weighed(error, error.evidence, RecordState.ABSENT) from None
        except Exception as error:  # noqa: BLE001  (every tool error is classified and re-raised)
            evidence = weigh(error, tool.proves)
            should_retry = evidence.try_again and try_number() < tool.retries.tries
            evidence = Evidence(evidence.nothing_happened, should_retry, evidence.retry_after)
            raise weighed(error, evidence, RecordState.ABSENT) from cause_of(error)
    serialized = written(tool, result)
    if serialized.why:
        raise contract_broken(
            f"{tool.name} {serialized.why}; the tool is read-only", state=RecordState.ABSENT
        )
    if serialized.size > PAYLOAD_LIMIT:
        raise read_too_large(tool.name)
    return StepAnswer(state=RecordState.APPLIED, result=serialized.value, changed=False)
