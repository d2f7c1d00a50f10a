"""Wraps a tool's compensation: record the undo attempt, compensate, record the outcome."""

from __future__ import annotations

import asyncio
import time
from datetime import timedelta
from typing import Any, NoReturn

from pydantic import JsonValue
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind.contract._catalogue import AnyTool, get_activity_names
from rescind.contract._errors import error_if_serializable, truncate_and_escape
from rescind.contract._models import Absent, Applied, Call, Grade, Receipt, Repeat, Restoration
from rescind.contract._serialization import strip_computed_fields
from rescind.contract._tool import ATTEMPT_OVERHEAD
from rescind.evidence import Conflict, Refused, classify_error
from rescind.evidence._classification import StatedEvidence
from rescind.evidence._exception_utils import iter_leaf_errors
from rescind.ledger import Busy, IllegalTransition, TakenOver, UndoDone, UndoGo
from rescind.ledger import Refused as LedgerRefused
from rescind.protocol._payloads import FailedAttempt, UndoInput
from rescind.protocol._states import RecordState, UndoOutcome
from rescind.worker import _runtime
from rescind.worker._attempt import AttemptContext, forbid_before_image
from rescind.worker._call import build_tool_call, parse_json_as_model
from rescind.worker._failures import (
    TooLate,
    attempt_in_flight_error,
    get_tool_error_type,
    ledger_rejection_error,
    permanent_error,
    taken_over_error,
    truncated_message,
)

KEEP_EFFECT_MESSAGE = "the request specifies that the effect is kept, so no compensation was run"

_LEDGER_WRITE_RESERVE = timedelta(seconds=1)
"""Time that follow-up calls in an attempt leave for recording the outcome."""

_MIN_CALL_TIMEOUT = timedelta(milliseconds=100)


def create_undo_activity(tool: AnyTool, runtime: _runtime.WorkerRuntime) -> Any:
    """Return the wrapper that is registered under the name of the tool's compensation activity."""

    @activity.defn(name=get_activity_names(tool)["compensate"])
    async def compensate(params: UndoInput) -> Restoration:
        return await _runtime.shield_attempt(_UndoAttempt(tool, runtime, params).run())

    return compensate


class _UndoAttempt:
    def __init__(self, tool: AnyTool, runtime: _runtime.WorkerRuntime, params: UndoInput) -> None:
        self.tool, self.runtime, self.params = tool, runtime, params
        self.address = runtime.effect_address(params)
        self.timeout = tool.undo_timeout * (2 if params.look_first else 1)
        self.deadline = _runtime.compute_attempt_deadline(self.timeout)
        self.before: JsonValue = None
        self.max_attempts = params.last_try or tool.undo_retries.tries
        self._has_called = False

    async def run(self) -> Restoration:
        async with self.runtime.reserve_thread(self.tool):
            return await self._begin_and_execute()

    async def _begin_and_execute(self) -> Restoration:
        ttl = (self.timeout + ATTEMPT_OVERHEAD).total_seconds()
        try:
            admission = await self.runtime.ledger.undo_begin(self.address, ttl=ttl, whole=self.params.whole)
        except (TakenOver, IllegalTransition) as error:
            raise taken_over_error(error) from error
        match admission:
            case UndoDone():
                return Restoration.model_validate(admission.restoration)
            case Busy():
                raise attempt_in_flight_error(admission.wait)
            case LedgerRefused():
                raise ledger_rejection_error(admission, self.params.step)
            case UndoGo():
                return await self._validate_and_compensate(admission)

    async def _validate_and_compensate(self, admission: UndoGo) -> Restoration:
        if admission.tries > self.max_attempts:
            reason = f"{self.max_attempts} attempts were started and none reported success"
            await self._mark_stuck_without_call(admission, reason, None)
        try:
            receipt = await self._build_receipt(admission)
        except ValueError as error:
            reason = (
                f"the current version of {self.tool.name} cannot read the stored request or result: "
                f"{truncated_message(error)}"
            )
            await self._mark_stuck_without_call(admission, reason, error)
        if self.tool.stands(receipt.call.request):
            await self._mark_stuck_without_call(admission, KEEP_EFFECT_MESSAGE, None)
        return await self._compensate_and_record(receipt, admission)

    async def _compensate_and_record(self, receipt: Receipt[Any, Any], admission: UndoGo) -> Restoration:
        try:
            restoration = await self._compensate_with_duplicates(receipt, admission)
        except Conflict as error:
            await self._record_outcome(admission, UndoOutcome.CONFLICT, error=truncated_message(error))
            raise _stuck_error(
                f"conflict, nothing was changed: {truncated_message(error)}", "Conflict"
            ) from error_if_serializable(error)
        except Exception as error:  # noqa: BLE001  (every compensation error is recorded, and most are retried)
            if _is_non_retryable(error):
                await self._record_outcome(admission, UndoOutcome.FINAL, error=truncated_message(error))
                failure = _stuck_error(truncated_message(error), get_tool_error_type(error))
                raise failure from error_if_serializable(error)
            await self._handle_failure(admission, error)
        state = await self._record_outcome(admission, UndoOutcome.UNDONE, restoration.model_dump(mode="json"))
        if state is RecordState.APPLIED:
            message = "the effect was applied twice; the compensation will run again"
            raise ApplicationError(message, FailedAttempt(state=RecordState.APPLIED), type="UndoneOnce")
        return restoration

    async def _compensate_with_duplicates(self, receipt: Receipt[Any, Any], admission: UndoGo) -> Restoration:
        """Compensate, then look up and undo duplicates: at most one for each attempt that never reported."""
        if self.params.look_first and await self._is_effect_absent(receipt.call):
            return Restoration.nothing("the lookup no longer finds the effect")
        restoration = await self._call_compensation(receipt)
        if self.tool.repeats is not Repeat.LOOKED_UP or not admission.unproven:
            return restoration
        for _ in admission.unproven:
            lookup_result = await self._run_lookup(receipt.call)
            if not isinstance(lookup_result, Applied):
                return restoration
            updated_receipt = receipt.model_copy(update={"result": lookup_result.result})
            repeated = await self._call_compensation(updated_receipt)
            restoration = restoration if repeated.grade is Grade.NOTHING else repeated
        if isinstance(await self._run_lookup(receipt.call), Applied):
            raise StillFound(
                f"the lookup still finds the effect after the compensation returned {restoration.grade.value!r}. "
                "Check the provider. If the effect is gone, run `rescind resolve` and fix the lookup, which must not "
                "find undone effects"
            )
        return restoration

    async def _call_compensation(self, receipt: Receipt[Any, Any]) -> Restoration:
        assert self.tool.compensate is not None  # noqa: S101  (registered only for tools with a compensation)
        compensate = _runtime.with_fault_injection(self.tool.compensate)
        restoration = await self.runtime.run_tool_function(
            compensate, receipt, self._build_context(), limit=self._next_call_timeout()
        )
        if not isinstance(restoration, Restoration):
            actual = type(restoration).__name__
            raise TypeError(f"{self.tool.name}: the compensation returned {actual}; expected Restoration")
        detail = restoration.detail and truncate_and_escape(restoration.detail)
        return restoration.model_copy(update={"detail": detail})

    async def _is_effect_absent(self, call: Call[Any]) -> bool:
        """Return True only if the lookup confirms absence. Otherwise the compensation does its own check."""
        if self.tool.lookup is None:
            return False
        try:
            return isinstance(await self._run_lookup(call), Absent)
        except Exception as error:  # noqa: BLE001  (any lookup error is inconclusive)
            activity.logger.warning("%s: the lookup failed: %s", self.params.step, error)
            return False

    async def _run_lookup(self, call: Call[Any]) -> _runtime.LookupResult:
        context = self._build_context()
        return await self.runtime.run_lookup(self.tool, call, context, limit=self._next_call_timeout())

    def _next_call_timeout(self) -> timedelta:
        """Return the full undo timeout for the attempt's first call and the remaining time for later calls."""
        remaining = timedelta(seconds=self.deadline - time.monotonic()) - _LEDGER_WRITE_RESERVE
        timeout = self.tool.undo_timeout
        first, self._has_called = not self._has_called, True
        return timeout if first else max(_MIN_CALL_TIMEOUT, min(timeout, remaining))

    def _build_context(self) -> AttemptContext:
        return AttemptContext(self.before, forbid_before_image, self.deadline, asyncio.get_running_loop())

    async def _build_receipt(self, admission: UndoGo) -> Receipt[Any, Any]:
        """Build the receipt from the ledger, using the lookup if the stored result is unreadable."""
        if admission.version > self.tool.version:
            raise ValueError(
                f"it was written by version {admission.version}, and this worker has {self.tool.version}"
            )
        self.before = admission.before
        call = build_tool_call(self.tool, self.params.key, admission.request)
        try:
            stored = strip_computed_fields(self.tool.result_type, admission.result)
            result = parse_json_as_model(self.tool.result_type, stored)
        except ValueError:
            result = await self._recover_result(call)
        return Receipt[self.tool.request_type, self.tool.result_type].model_construct(  # type: ignore[name-defined]
            call=call, before=admission.before, result=result
        )

    async def _recover_result(self, call: Call[Any]) -> Any:
        lookup_result = await self._run_lookup(call) if self.tool.lookup else None
        if not isinstance(lookup_result, Applied):
            raise ValueError("the stored result is invalid and no lookup could recover it")
        return lookup_result.result

    async def _handle_failure(self, admission: UndoGo, error: Exception) -> NoReturn:
        message = f"{type(error).__name__}: {truncated_message(error)}"
        not_sent = isinstance(error, TooLate) and not self._has_called
        outcome = UndoOutcome.UNMADE if not_sent else UndoOutcome.FAILED
        await self._record_outcome(admission, outcome, error=message)
        if admission.tries >= self.max_attempts and not not_sent:
            await self._mark_stuck(f"all {admission.tries} attempts failed, the last with {message}", error)
        evidence = classify_error(error, self.tool.proves)
        delay = None if evidence.retry_after is None else timedelta(seconds=evidence.retry_after)
        raise ApplicationError(
            truncated_message(error),
            FailedAttempt(state=RecordState.UNDOING),
            type=get_tool_error_type(error),
            next_retry_delay=delay,
        ) from error_if_serializable(error)

    async def _mark_stuck_without_call(
        self, admission: UndoGo, reason: str, error: Exception | None
    ) -> NoReturn:
        """Record the attempt as failed, so that the next one need not wait for it, and mark the step stuck."""
        await self._record_outcome(admission, UndoOutcome.FAILED, error=reason)
        await self._mark_stuck(reason, error)

    async def _mark_stuck(self, reason: str, error: Exception | None) -> NoReturn:
        await self.runtime.ledger.give_up(self.address, reason)
        cause = None if error is None else error_if_serializable(error)
        message = f"{self.params.step} could not be undone and is still applied: {reason}"
        raise _stuck_error(message, "Stuck") from cause

    async def _record_outcome(
        self, admission: UndoGo, outcome: UndoOutcome, restoration: JsonValue = None, error: str | None = None
    ) -> RecordState:
        return await self.runtime.ledger.undo_finish(
            self.address, admission.attempt, outcome, restoration=restoration, error=error
        )


class StillFound(Refused):
    """The lookup still finds the effect after every allowed compensation reported success."""


def _is_non_retryable(error: Exception) -> bool:
    """Return True if the tool explicitly ruled out a retry. Client library errors may be transient and do not."""
    leaves = iter_leaf_errors(error)
    explicit = [leaf for leaf in leaves if isinstance(leaf, StatedEvidence | ApplicationError)]
    return any(not classify_error(leaf, None).try_again for leaf in explicit)


def _stuck_error(message: str, failure_type: str) -> ApplicationError:
    return permanent_error(message, RecordState.STUCK, type=failure_type)
