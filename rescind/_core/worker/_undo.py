"""Wraps a tool's compensation: record the undo attempt, compensate, record the outcome."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Any, NoReturn

from pydantic import JsonValue
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind._core.adapters._activity_context import ExplicitUndoCall
from rescind._core.adapters._lookup import EffectRemains
from rescind._core.adapters._signature import encode_value, get_payload_converter
from rescind._core.adapters._step_kind import can_duplicate, get_step_kind
from rescind._core.contract._errors import error_if_serializable, truncate_and_escape
from rescind._core.contract._models import Absent, Applied, Call, Grade, Receipt, Repeat, Restoration, Unknown
from rescind._core.contract._tool import ATTEMPT_OVERHEAD, AnyTool, get_activity_names
from rescind._core.ledger._errors import IllegalTransition, LedgerUnavailable
from rescind._core.ledger._results import Busy, UndoDone, UndoGo
from rescind._core.ledger._results import LedgerRefusal as LedgerRefused
from rescind._core.protocol._payloads import ExplicitUndoResult, FailedAttempt, UndoInput, parse_origin
from rescind._core.protocol._states import RecordState, UndoOutcome
from rescind._core.worker import _runtime, _tool_values
from rescind._core.worker._attempt import AttemptContext, forbid_before_image
from rescind._core.worker._failures import (
    POSSIBLE_DUPLICATE_MESSAGE,
    TooLate,
    attempt_in_flight_error,
    fail_on_takeover,
    get_tool_error_type,
    ledger_rejection_error,
    permanent_error,
    truncated_message,
)
from rescind._core.worker._isolation import admit_undo, attribute_conflict, format_conflict
from rescind.evidence import Conflict, Refused, classify_error
from rescind.evidence._classification import StatedEvidence
from rescind.evidence._exception_utils import iter_leaf_errors

_KEEP_EFFECT_MESSAGE = "the request specifies that the effect is kept, so no compensation was run"

_LEDGER_WRITE_RESERVE = timedelta(seconds=1)
"""Time that follow-up calls in an attempt leave for recording the outcome."""

_MIN_CALL_TIMEOUT = timedelta(milliseconds=100)


class StillFound(Refused):
    """The lookup still finds the effect after every allowed compensation reported success."""


class PossibleDuplicate(Refused):
    """One effect was undone, and nothing shows whether another attempt left a second one."""

    def __init__(self) -> None:
        super().__init__(
            f"the compensation ran once, but {POSSIBLE_DUPLICATE_MESSAGE}. Check the provider, remove any duplicate "
            "and run `rescind resolve`. To avoid this, declare `idempotent` or a lookup by idempotency key"
        )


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
        self._explicit = None if params.arguments is None else ExplicitUndoCall(params.arguments)
        self.max_attempts = params.last_try or tool.undo_retries.tries
        self._has_called = self._has_compensated = False

    async def run(self) -> Restoration:
        explicit = self._explicit
        async with self.runtime.reserve_thread(self.tool):
            restoration = await self._begin_and_execute()
        if explicit is None:
            return restoration
        return ExplicitUndoResult(
            **dict(restoration), value=encode_value(explicit.result, get_payload_converter())
        )

    async def _begin_and_execute(self) -> Restoration:
        ttl = (self.timeout + ATTEMPT_OVERHEAD).total_seconds()
        begin = partial(
            self.runtime.steps.undo_begin, self.address, ttl=ttl, whole=self.params.whole, was_applied=True
        )
        with fail_on_takeover(IllegalTransition):
            admission = await admit_undo(self.runtime, begin)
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
        except _tool_values.UnreadableStepError as error:
            await self._mark_stuck_without_call(admission, str(error), error)
        except Exception as error:  # noqa: BLE001  (the lookup for an unreadable result failed)
            await self._handle_failure(admission, error)
        if self.tool.stands(receipt.call.request):
            await self._mark_stuck_without_call(admission, _KEEP_EFFECT_MESSAGE, None)
        return await self._compensate_and_record(receipt, admission)

    async def _compensate_and_record(self, receipt: Receipt[Any, Any], admission: UndoGo) -> Restoration:
        try:
            restoration = await self._compensate_with_duplicates(receipt, admission)
        except Conflict as error:
            message = await attribute_conflict(self.runtime.ledger, self.address, error)
            await self._record_outcome(admission, UndoOutcome.CONFLICT, error=message)
            failure = permanent_error(
                f"conflict, nothing was changed: {message}", RecordState.STUCK, type="Conflict"
            )
            raise failure from error_if_serializable(error)
        except Exception as error:  # noqa: BLE001  (every compensation error is recorded, and most are retried)
            if _is_non_retryable(self.tool, error):
                await self._record_outcome(admission, UndoOutcome.FINAL, error=truncated_message(error))
                failure = permanent_error(
                    truncated_message(error), RecordState.STUCK, type=get_tool_error_type(error)
                )
                raise failure from error_if_serializable(error)
            await self._handle_failure(admission, error)
        state = await self._record_outcome(admission, UndoOutcome.UNDONE, restoration.model_dump(mode="json"))
        if state is RecordState.APPLIED:
            message = "the effect was applied twice; the compensation will run again"
            raise ApplicationError(message, FailedAttempt(state=RecordState.APPLIED), type="UndoneOnce")
        return restoration

    async def _compensate_with_duplicates(self, receipt: Receipt[Any, Any], admission: UndoGo) -> Restoration:
        """Compensate, then look up and undo duplicates: at most one for each attempt that never reported."""
        if admission.conflict:
            raise Conflict(format_conflict(admission.conflict))
        if self.params.look_first and await self._is_effect_absent(receipt.call):
            return Restoration.nothing("the lookup no longer finds the effect")
        if not admission.unproven:
            return await self._call_compensation(receipt)
        origin = parse_origin(admission.origin)
        may_duplicate = origin.may_duplicate if origin else can_duplicate(self.tool, self.tool.repeats)
        if self.tool.repeats is Repeat.LOOKED_UP:
            return await self._undo_until_absent(receipt, len(admission.unproven), needs_proof=may_duplicate)
        extra_attempts = await self._count_extra_attempts() if may_duplicate else 0
        restoration = await self._call_compensation(receipt)
        if extra_attempts:
            raise PossibleDuplicate
        return restoration

    async def _undo_until_absent(
        self, receipt: Receipt[Any, Any], duplicates: int, *, needs_proof: bool
    ) -> Restoration:
        restoration = Restoration.nothing()
        for number in range(duplicates + 1):
            # The remaining effect may be a duplicate.
            with suppress(*([EffectRemains] if needs_proof else [])):
                latest = await self._call_compensation(receipt)
                restoration = restoration if number and latest.grade is Grade.NOTHING else latest
            lookup_result = await self._run_lookup(receipt.call)
            if needs_proof and isinstance(lookup_result, Unknown):
                raise PossibleDuplicate
            if not isinstance(lookup_result, Applied):
                return restoration
            if get_step_kind(self.tool).unkeyed_lookup:
                raise PossibleDuplicate  # the remaining effect may belong to another saga
            receipt = receipt.model_copy(update={"result": lookup_result.result})
            self._explicit = None  # the workflow's arguments name the first effect
        raise StillFound(
            f"the lookup still finds the effect after the compensation returned {restoration.grade.value!r}. "
            "Check the provider. If the effect is gone, run `rescind resolve` and fix the lookup, which must not "
            "find undone effects"
        )

    async def _count_extra_attempts(self) -> int:
        """Count the attempts that may have had an effect besides the recorded one."""
        try:
            recorded = await self.runtime.steps.fetch_step(self.address)
        except LedgerUnavailable as error:
            raise TooLate(f"the ledger is unavailable, so the call was not made: {error}") from None
        return max(0, len(recorded.unproven) - recorded.found) if recorded else 0

    async def _call_compensation(self, receipt: Receipt[Any, Any]) -> Restoration:
        assert self.tool.compensate is not None  # noqa: S101  (registered only for tools with a compensation)
        compensate = _runtime.with_fault_injection(self.tool.compensate)
        restoration = await self.runtime.run_tool_function(
            compensate, receipt, self._build_context(), limit=self._next_call_timeout()
        )
        self._has_compensated = True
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
            activity.logger.warning(f"{self.params.step}: the lookup failed: {error}")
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
        loop = asyncio.get_running_loop()
        return AttemptContext(
            self.before, forbid_before_image, self.deadline, loop, explicit_undo=self._explicit
        )

    async def _build_receipt(self, admission: UndoGo) -> Receipt[Any, Any]:
        """Build the receipt from the ledger, using the lookup if the stored result is unreadable."""
        stored = _tool_values.upgrade_step(self.tool, _tool_values.to_stored_step(self.params.key, admission))
        self.before = stored.before
        try:
            return _tool_values.read_receipt(self.tool, stored)
        except _tool_values.UnreadableResultError as error:
            call = _tool_values.read_call(self.tool, stored)
            lookup_result = await self._run_lookup(call) if self.tool.lookup else None
            if not isinstance(lookup_result, Applied):
                raise _tool_values.UnreadableStepError(f"{error} (no lookup could recover it)") from error
            return _tool_values.make_receipt(self.tool, call, stored.before, lookup_result.result)

    async def _handle_failure(self, admission: UndoGo, error: Exception) -> NoReturn:
        message = f"{type(error).__name__}: {truncated_message(error)}"
        not_sent = isinstance(error, TooLate) and not self._has_compensated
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
        await self.runtime.steps.give_up(self.address, reason)
        cause = None if error is None else error_if_serializable(error)
        message = f"{self.params.step} could not be undone and is still applied: {reason}"
        raise permanent_error(message, RecordState.STUCK, type="Stuck") from cause

    async def _record_outcome(
        self, admission: UndoGo, outcome: UndoOutcome, restoration: JsonValue = None, error: str | None = None
    ) -> RecordState:
        return await self.runtime.steps.undo_finish(
            self.address, admission.attempt, outcome, restoration=restoration, error=error
        )


def _is_non_retryable(tool: AnyTool, error: Exception) -> bool:
    """Return True if the tool explicitly ruled out a retry. Client library errors may be transient and do not."""
    leaves = list(iter_leaf_errors(error))
    if any(map(get_step_kind(tool).is_rejection, leaves)):
        return True
    explicit = [leaf for leaf in leaves if isinstance(leaf, StatedEvidence | ApplicationError)]
    return any(not classify_error(leaf, None).try_again for leaf in explicit)
