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

from rescind.contract._catalogue import AnyTool, get_activity_names
from rescind.contract._errors import error_if_serializable
from rescind.contract._models import Absent, Applied, Call, Repeat, Result, Unknown
from rescind.contract._tool import ATTEMPT_OVERHEAD
from rescind.evidence import REFUSED, Evidence, NothingHappened, Unproven, classify_error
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
from rescind.protocol._approval_reason import add_approval_reason
from rescind.protocol._keys import approval_digest, parse_saga_id, request_digest
from rescind.protocol._payloads import MAX_PAYLOAD_BYTES, ForwardInput, StepRef, StepResult, get_changed_flag
from rescind.protocol._states import RecordState
from rescind.worker import _failures, _runtime
from rescind.worker._attempt import AttemptContext, forbid_before_image
from rescind.worker._call import build_call_from_input, run_precondition_check
from rescind.worker._heartbeats import counted_attempt_number, mark_attempt_uncounted
from rescind.worker._origin import build_origin
from rescind.worker._require_approval import approved_reason
from rescind.worker._result import SerializedResult, serialize_result

_retry_ledger_call = stamina.AsyncRetryingCaller(attempts=5, timeout=ATTEMPT_OVERHEAD).on(LedgerUnavailable)


def create_forward_activity(tool: AnyTool, runtime: _runtime.WorkerRuntime) -> Any:
    """Return the wrapper that is registered under the name of the tool's forward activity."""

    @activity.defn(name=get_activity_names(tool)["forward"])
    async def forward(params: ForwardInput) -> StepResult:
        attempt = _ForwardAttempt(tool, runtime, params)
        return await _runtime.shield_attempt(attempt.run(), manual_heartbeat=params.beats_itself)

    return forward


class _ForwardAttempt:
    def __init__(self, tool: AnyTool, runtime: _runtime.WorkerRuntime, params: ForwardInput) -> None:
        self.tool, self.runtime, self.params = tool, runtime, params
        self.address = runtime.effect_address(params)
        self.timeout = _runtime.get_call_timeout(tool)
        self.deadline = _runtime.compute_attempt_deadline(self.timeout)
        self.attempt_number = self.counted_attempts = 0
        default_limit = 0 if tool.retriable else tool.retries.tries
        self.max_attempts = (default_limit if params.tries is None else params.tries) or math.inf

    async def run(self) -> StepResult:
        call = build_call_from_input(self.tool, self.params)
        async with self.runtime.reserve_thread(self.tool):
            return await self._begin_and_execute(call)

    async def _begin_and_execute(self, call: Call[Any]) -> StepResult:
        admission = await self._record_begin()
        match admission:
            case Replay():
                return self._build_step_result(serialize_result(self.tool, admission.result))
            case Busy():
                raise _failures.attempt_in_flight_error(admission.wait)
            case Refused():
                raise _failures.ledger_rejection_error(admission, self.params.step)
            case Go():
                return await self._execute_and_record(call, admission)
        assert_never(admission)

    async def _record_begin(self) -> Go | Replay | Busy | Refused:
        params = self.params
        try:
            return await self.runtime.ledger.begin(
                self.address,
                tool=self.tool.name,
                version=self.tool.version,
                repeat=self.tool.repeats,
                digest=request_digest(self.tool.name, params.request),
                request=params.request,
                ttl=(self.timeout + ATTEMPT_OVERHEAD + self.tool.late_for).total_seconds(),
                owner=activity.info().workflow_run_id or "",
                approval=self._get_approval(),
                origin=build_origin(self.tool).model_dump(mode="json"),
                min_version=5
                if parse_saga_id(params.saga).key or params.tool.startswith("remote.")
                else None,
                activity_attempt=activity.info().attempt,
            )
        except TakenOver as error:
            raise _failures.taken_over_error(error) from error

    def _get_approval(self) -> JsonValue:
        """Return the pre-approval, or the digest of the approval request if one was made."""
        params = self.params
        if not params.asked:
            return params.approval
        request = add_approval_reason(params.request, params.approval)
        return {"digest": approval_digest(self.tool.name, request, params.key)}

    async def _execute_and_record(self, call: Call[Any], admission: Go) -> StepResult:
        self.attempt_number, self.counted_attempts = admission.attempt, admission.tries
        loop = asyncio.get_running_loop()
        attempt = AttemptContext(admission.before, self._store_before_image, self.deadline, loop)
        try:
            self._require_attempts_left()
            result, recovered = await self._call_or_recover(call, attempt, admission)
        except Exception as error:  # noqa: BLE001  (every tool error is classified, recorded and re-raised)
            await self._handle_failure(error)
        return await self._handle_success(result, recovered=recovered)

    async def _call_or_recover(
        self, call: Call[Any], attempt: AttemptContext, admission: Go
    ) -> tuple[Any, bool]:
        """Return the result and whether the lookup recovered it from an earlier attempt."""
        approved_reason.set(self.params.approval if self.params.asked else None)
        untouched, limit = admission.proven, self.timeout
        if admission.ask:
            lookup_result = await self._look_up_earlier_attempts(call, attempt)
            if isinstance(lookup_result, Applied) and not lookup_result.partial:
                return lookup_result.result, True
            untouched = isinstance(lookup_result, Absent)
        if untouched and self.tool.check:
            limit -= await run_precondition_check(self.tool, self.runtime, call, attempt, limit=limit)
        forward = _runtime.with_fault_injection(self.tool.forward)
        return await self.runtime.run_tool_function(forward, call, attempt, limit=limit), False

    async def _look_up_earlier_attempts(
        self, call: Call[Any], attempt: AttemptContext
    ) -> Applied[Any] | Absent:
        limit = min(self.timeout, self.tool.undo_timeout)
        lookup_result = await self.runtime.run_lookup(self.tool, call, attempt, limit=limit)
        if isinstance(lookup_result, Unknown):
            raise Unproven(
                f"an earlier attempt may have taken effect, and the lookup was inconclusive: {lookup_result.why}"
            )
        return lookup_result

    async def _store_before_image(self, before: JsonValue) -> JsonValue:
        return await self.runtime.ledger.remember(self.address, self.attempt_number, before)

    async def _handle_success(self, result: Any, *, recovered: bool) -> StepResult:
        """Record the effect as applied, even if the tool returned an invalid result."""
        serialized = serialize_result(self.tool, result)
        changed = not isinstance(result, Result) or result.changed
        try:
            await self._report_applied(serialized, changed=changed, found=recovered)
        except LedgerUnavailable:
            raise  # the outcome stays unknown until a lookup settles it
        except LedgerError as error:
            problem = f"returned a value that the ledger cannot store: {_failures.truncated_message(error)}"
            serialized = SerializedResult(None, problem)
            await self._report_applied(serialized, changed=changed, found=recovered)
        return self._build_step_result(serialized, changed=changed, recovered=recovered)

    async def _report_applied(self, serialized: SerializedResult, *, changed: bool, found: bool) -> None:
        reason = serialized.error if serialized.value is None else None
        await self._record_outcome(
            AttemptOutcome.APPLIED, result=serialized.value, changed=changed, found=found, error=reason
        )

    def _build_step_result(
        self, serialized: SerializedResult, *, changed: bool = True, recovered: bool = False
    ) -> StepResult:
        if serialized.error:
            message = f"{self.tool.name} took effect but {serialized.error}; the effect is recorded"
            raise _failures.contract_broken_error(
                f"{message} and will be undone or escalated to an operator", state=RecordState.APPLIED
            )
        if serialized.size > MAX_PAYLOAD_BYTES:
            raise _failures.result_too_large_error(self.tool.name)
        changed = changed and get_changed_flag(serialized.value)
        step_result = StepResult(
            state=RecordState.APPLIED, result=serialized.value, changed=changed, recovered=recovered
        )
        info = activity.info()
        if not info.is_local:
            return step_result
        seconds = (datetime.now(UTC) - info.scheduled_time).total_seconds()
        step_ref = StepRef(**{name: getattr(self.params, name) for name in StepRef.model_fields})
        return step_result.model_copy(update={"seconds": seconds, "order": step_ref})

    async def _handle_failure(self, error: Exception) -> NoReturn:
        evidence = REFUSED if isinstance(error, EffectFenced) else classify_error(error, self.tool.proves)
        not_sent = isinstance(error, _failures.TooLate)
        is_last = not not_sent and (not evidence.try_again or self._is_last_attempt(evidence))
        evidence = Evidence(evidence.nothing_happened, not is_last, evidence.retry_after)
        outcome = AttemptOutcome.UNMADE if not_sent else evidence.outcome
        reason = f"{type(error).__name__}: {_failures.truncated_message(error)}"
        finished = await self._record_outcome(outcome, error=reason)
        raise _failures.to_application_error(error, evidence, finished.state) from error_if_serializable(
            error
        )

    def _require_attempts_left(self) -> None:
        """Enforce the attempt limit when the last allowed attempt died without failing the step.

        After a workflow reset the ledger's count continues, but the step gets a full set of attempts again.
        """
        max_attempts = self.max_attempts
        if min(self.counted_attempts, activity.info().attempt) > max_attempts:
            raise NothingHappened(
                f"all {max_attempts} attempts were started and the last did not report an outcome. No further call "
                "was sent; the step will be settled next"
            )

    def _is_last_attempt(self, evidence: Evidence) -> bool:
        """Return True if the attempts are exhausted, or the call may have taken effect and must not be repeated."""
        if self.tool.repeats is Repeat.NEVER and not evidence.nothing_happened:
            return True
        return self.counted_attempts >= self.max_attempts

    async def _record_outcome(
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
            return await self.runtime.ledger.finish(
                self.address,
                self.attempt_number,
                outcome,
                result=result,
                changed=changed,
                found=found,
                late=self.tool.late_for.total_seconds(),
                error=error,
            )

        with suppress(LedgerUnavailable):
            return await report()
        return await _retry_ledger_call(report)


def create_read_only_activity(tool: AnyTool, runtime: _runtime.WorkerRuntime) -> Any:
    """Return the wrapper that is registered under the name of a read-only tool's activity."""

    @activity.defn(name=get_activity_names(tool)["forward"])
    async def read(params: ForwardInput) -> StepResult:
        attempt = _run_read_only_tool(tool, runtime, params)
        return await _runtime.shield_attempt(attempt, manual_heartbeat=params.beats_itself)

    return read


async def _run_read_only_tool(
    tool: AnyTool, runtime: _runtime.WorkerRuntime, params: ForwardInput
) -> StepResult:
    _runtime.reject_call_outside_saga(params)
    limit = _runtime.get_call_timeout(tool)
    deadline = _runtime.compute_attempt_deadline(limit)
    attempt = AttemptContext(None, forbid_before_image, deadline, asyncio.get_running_loop())
    call = build_call_from_input(tool, params)
    if counted_attempt_number() > tool.retries.tries:
        timeout_error = TimeoutError(f"all {tool.retries.tries} attempts of the read-only tool timed out")
        raise _failures.to_application_error(timeout_error, REFUSED, RecordState.ABSENT)
    async with runtime.reserve_thread(tool):
        try:
            forward = _runtime.with_fault_injection(tool.forward)
            result = await runtime.run_tool_function(forward, call, attempt, limit=limit)
        except _failures.TooLate as error:
            await mark_attempt_uncounted()
            raise _failures.to_application_error(error, error.evidence, RecordState.ABSENT) from None
        except Exception as error:  # noqa: BLE001  (every tool error is classified and re-raised)
            evidence = classify_error(error, tool.proves)
            should_retry = evidence.try_again and counted_attempt_number() < tool.retries.tries
            evidence = Evidence(evidence.nothing_happened, should_retry, evidence.retry_after)
            raise _failures.to_application_error(
                error, evidence, RecordState.ABSENT
            ) from error_if_serializable(error)
    serialized = serialize_result(tool, result)
    if serialized.error:
        message = f"{tool.name} {serialized.error}; the tool is read-only"
        raise _failures.contract_broken_error(message, state=RecordState.ABSENT)
    if serialized.size > MAX_PAYLOAD_BYTES:
        raise _failures.read_only_result_too_large_error(tool.name)
    return StepResult(state=RecordState.APPLIED, result=serialized.value, changed=False)
