"""Wraps a tool's compensation: record the undo attempt, compensate, record the outcome.

The main path is `_UndoAttempt.run`, `_begin_and_execute`, `_validate_and_compensate` and `_compensate_and_record`.
`_compensation.py` calls the tool through `_undo_calls.py`, and this module turns its result or error into the ledger's
`UndoOutcome` and the activity's failure.

Each path of an admitted attempt must call `_record_outcome`. The ledger treats an attempt without an outcome like one
whose worker was killed: the next attempt waits for its deadline, and assumes that the compensation may have run.
"""

from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Any, NoReturn

from pydantic import JsonValue
from temporalio import activity
from temporalio.exceptions import ApplicationError, ApplicationErrorCategory

from rescind._core.adapters._step_kind import get_step_kind, has_marker_lookup
from rescind._core.contract._errors import error_if_serializable
from rescind._core.contract._models import Applied, Receipt, Restoration, UndoReason
from rescind._core.contract._sentences import ADVICE_PREFIX, LAST_ATTEMPT_PREFIX, SWEEPER_NAME
from rescind._core.contract._tool import ATTEMPT_OVERHEAD, AnyTool, get_activity_names
from rescind._core.ledger._errors import IllegalTransition
from rescind._core.ledger._requests import UndoBeginRequest
from rescind._core.ledger._results import Busy, LedgerRefusal, UndoDone
from rescind._core.ledger._step_row import UndoGo
from rescind._core.own_undo._activities import add_overlap_doubt, drop_unrelated_overlap
from rescind._core.own_undo._explicit_undo import ExplicitUndoCalls
from rescind._core.own_undo._opposite_steps import find_overlap_facts
from rescind._core.protocol._keys import make_effect_key
from rescind._core.protocol._payloads import (
    EFFECT_REMAINS_FAILURE_TYPE,
    ExplicitUndoResult,
    FailedAttempt,
    FailedUndo,
    UndoInput,
)
from rescind._core.protocol._saga_activities import CompensateInput
from rescind._core.protocol._states import RecordState, UndoOutcome
from rescind._core.worker.coordination._isolation import admit_undo, attribute_conflict
from rescind._core.worker.lookup._late_requests import get_repeat_delay
from rescind._core.worker.lookup._outages import LookupFailed
from rescind._core.worker.runtime import _runtime, _tool_values
from rescind._core.worker.runtime._attempt import get_activity_state
from rescind._core.worker.runtime._error_frames import attach_frames
from rescind._core.worker.runtime._failures import (
    TooLate,
    attempt_in_flight_error,
    fail_on_takeover,
    get_tool_error_type,
    ledger_rejection_error,
    permanent_error,
    truncated_message,
)
from rescind._core.worker.runtime._versions import add_version_note
from rescind._core.worker.undo._compensation import Compensation
from rescind._core.worker.undo._last_look import schedule_last_look
from rescind._core.worker.undo._undo_calls import UndoCalls
from rescind._core.worker.undo._undo_errors import (
    AwaitsProvider,
    EffectRemains,
    UndoBlocked,
    is_non_retryable,
    is_wrapped_unknown,
)
from rescind.evidence import Conflict, classify_error

_CALL_FACTS = ("undo", "was_seen", "was_seen_last", "unknown_undo", "may_have_returned", "may_be_half_undone")
"""The stored facts about the compensation's calls that a failure copies to the history, for a failover repair."""

_KEEP_EFFECT_MESSAGE = "the request specifies that the effect is kept, so no compensation was run"

_NOT_FOUND_ADVICE = (
    ". The lookup does not find the effect. Only if it can neither lag nor forget, and the compensation makes a single "
    "write, declare authoritative_lookup=True, so that such an undo is skipped"
)

_WRAPPED_ADVICE = (
    f" (the request may have taken effect){ADVICE_PREFIX}send idempotency_key() with each request of the compensation "
    "and keep such errors retryable, or declare undoes_remainder=True only if it undoes just what remains"
)


def create_undo_activity(tool: AnyTool, runtime: _runtime.WorkerRuntime) -> Any:
    """Return the wrapper that is registered under the name of the tool's compensation activity."""

    @activity.defn(name=get_activity_names(tool)["compensate"])
    async def compensate(params: CompensateInput) -> Restoration:
        return await _runtime.shield_attempt(_UndoAttempt(tool, runtime, params).run())

    return compensate


class _UndoAttempt:
    """One attempt of a compensation activity.

    Three facts tell who requested it. A rollback has none of them.

    - `params.last_try` is set for a reconciliation's retry.
    - `params.arguments` is set for the workflow's own call to the compensation.
    - `_explicit` is set if that call also keeps its own timeouts and retry policy, instead of the tool's.
    """

    def __init__(self, tool: AnyTool, runtime: _runtime.WorkerRuntime, params: UndoInput) -> None:
        self.tool = tool
        self.runtime = runtime
        self.params = params
        self.address = runtime.effect_address(params)
        options = params.options if isinstance(params, CompensateInput) else None
        self._explicit = ExplicitUndoCalls(tool, runtime, params, options) if options else None
        self.timeout = self._explicit.tool.undo_timeout if self._explicit else tool.undo_timeout
        if params.look_first:  # the lookup and the compensation each get the full timeout
            self.timeout *= 2
        self.deadline = _runtime.compute_attempt_deadline(self.timeout)
        self.max_attempts = params.last_try or tool.undo_retries.tries
        if has_marker_lookup(tool) and not get_step_kind(tool).is_transactional:
            # A missing marker does not show that the effect is gone. Only the compensation checks that. This copy
            # goes only to `UndoCalls`, so `self.params` and the doubled timeout stay as they are.
            params = params.model_copy(update={"look_first": False})
        self._calls = self._explicit or UndoCalls(tool, runtime, params, self.deadline)
        self._number: int | None = None  # the ledger's, once it has admitted the attempt

    async def run(self) -> Restoration:
        try:
            async with self.runtime.reserve_thread(self.tool):
                restoration = await self._begin_and_execute()
        except ApplicationError as error:
            raise _add_facts(error, self._calls.facts, self._number) from error.__cause__
        if self.params.arguments is None:
            return restoration
        return ExplicitUndoResult(**dict(restoration), value=self._calls.explicit_value)

    async def _begin_and_execute(self) -> Restoration:
        """Ask the ledger to admit the attempt, and undo the step if it does."""
        ttl = (self.timeout + ATTEMPT_OVERHEAD).total_seconds()
        request = UndoBeginRequest(
            ttl=ttl,
            whole=self.params.whole,
            was_applied=True,
            names_key=self._calls.names_key,
            was_delivered=self.params.was_delivered,
            reason=_dump_reason(self.params),
        )
        with fail_on_takeover(IllegalTransition):
            admission = await admit_undo(
                self.runtime, partial(self.runtime.steps.undo_begin, self.address, request)
            )
        match admission:
            case UndoDone():
                return Restoration.model_validate(admission.restoration)
            case Busy():
                raise attempt_in_flight_error(admission.wait)
            case LedgerRefusal():
                raise ledger_rejection_error(admission, self.params.step)
            case UndoGo():
                # The ledger finds conflicts by the declaration from the time of the call. A reconciliation's retry
                # follows today's instead, so that deploying `detect_conflicts=False` frees a stuck step.
                if self.params.last_try and self.tool.detect_conflicts is False:
                    admission = replace(admission, conflict=None)
                return await self._validate_and_compensate(drop_unrelated_overlap(self.tool, admission))

    async def _validate_and_compensate(self, admission: UndoGo) -> Restoration:
        """Undo the step, unless its attempts are used up, its record is unreadable, or its request keeps the effect."""
        get_activity_state().recorded_attempts = admission.tries  # waits must not lengthen the backoff
        self._number = admission.attempt
        self._calls.reason = _parse_reason(admission.reason)
        self._calls.facts = admission.stored_facts or {}
        await self._restore_context(admission)
        await self._enforce_limits(admission, has_returned=admission.facts.undo is not None)
        try:
            overlap = await find_overlap_facts(self.runtime, self.params, admission)
            receipt = await self._build_receipt(admission)
        except _tool_values.LostStepError as error:
            await self._record_outcome(admission, UndoOutcome.FINAL, error=str(error))
            raise permanent_error(str(error), RecordState.STUCK, type="LostStep") from None
        except _tool_values.UnreadableStepError as error:
            await self._mark_stuck_without_call(admission, str(error), error)
        except Exception as error:  # noqa: BLE001  (the ledger, or the lookup for an unreadable result, failed)
            await self._handle_failure(admission, error)
        if self.tool.stands(receipt.call.request):
            await self._mark_stuck_without_call(admission, _KEEP_EFFECT_MESSAGE, None)
        if overlap:
            admission = replace(admission, stored_facts=self._calls.facts | overlap)
        return await self._compensate_and_record(receipt, admission)

    async def _restore_context(self, admission: UndoGo) -> None:
        """Give the activity the step's origin and headers, from the row that has admitted the attempt."""
        state = get_activity_state()
        state.undo = self.runtime.ledger, self.address, admission.facts
        state.origin = admission.origin
        if state.restore_headers is None:
            return
        try:
            state.headers = await state.restore_headers(admission.origin)
        except Exception as error:  # such as an outage of Temporal, which must not use up an attempt
            await self._record_outcome(admission, UndoOutcome.UNMADE, error=truncated_message(error))
            raise

    async def _enforce_limits(self, admission: UndoGo, *, has_returned: bool) -> None:
        """Raise if no attempt or time is left. A compensation that `has_returned` is verified in any case."""
        if self._explicit:
            # This runs in any case, because it also counts the call's attempts.
            failure = await self._explicit.find_expired_limit(admission.tries)
            if failure and not has_returned:
                await self._record_outcome(admission, UndoOutcome.UNMADE, error=failure.message)
                raise failure
        elif admission.tries > self.max_attempts and not has_returned:
            reason = f"{self.max_attempts} attempts were started and none reported success"
            await self._mark_stuck_without_call(admission, reason, None)

    async def _compensate_and_record(self, receipt: Receipt[Any, Any], admission: UndoGo) -> Restoration:
        """Run the undo, and record its outcome. Each `except` branch ends by raising the activity's failure."""
        try:
            restoration = await Compensation(self._calls, admission, receipt).run()
        except EffectRemains as error:
            # This outcome uses up no attempt, and a wait after a failed call keeps that call's error.
            is_planned = isinstance(error, AwaitsProvider)
            keeps_error = is_planned and admission.tries > 1
            await self._record_outcome(
                admission, UndoOutcome.UNMADE, error=None if keeps_error else str(error)
            )
            details = FailedAttempt(state=RecordState.UNDOING)
            raise ApplicationError(
                str(error),
                details,
                type=EFFECT_REMAINS_FAILURE_TYPE,
                non_retryable=error.is_postponed,
                next_retry_delay=error.delay,
                category=ApplicationErrorCategory.BENIGN
                if is_planned
                else ApplicationErrorCategory.UNSPECIFIED,
            ) from error.__cause__
        except UndoBlocked as error:
            await self._mark_stuck_without_call(admission, truncated_message(error), error)
        except Conflict as error:
            message = _name_versions(await attribute_conflict(self.runtime.ledger, self.address, error))
            await self._record_outcome(admission, UndoOutcome.CONFLICT, error=message)
            failure = permanent_error(
                f"conflict, nothing was changed: {message}", RecordState.STUCK, type="Conflict"
            )
            raise failure from error_if_serializable(error)
        except Exception as error:  # noqa: BLE001  (every compensation error is recorded, and most are retried)
            with attach_frames(error, classify_error(error, self.tool.proves), is_first=admission.tries == 1):
                await self._handle_compensation_error(admission, error)
        await schedule_last_look(self._calls, receipt)
        restoration = add_overlap_doubt(self.tool, admission, restoration)
        state = await self._record_outcome(admission, UndoOutcome.UNDONE, restoration.model_dump(mode="json"))
        if state is RecordState.APPLIED:
            message = "the effect was applied twice; the compensation will run again"
            raise ApplicationError(message, FailedAttempt(state=RecordState.APPLIED), type="UndoneOnce")
        if state is RecordState.IN_DOUBT:
            message = "the compensation ran, but an earlier attempt of the step may have acted after it"
            raise permanent_error(message, state, type="UndoneOnce")
        return restoration

    async def _build_receipt(self, admission: UndoGo) -> Receipt[Any, Any]:
        """Build the receipt from the ledger, using the lookup if the stored result is unreadable."""
        stored = _tool_values.upgrade_step(self.tool, _tool_values.to_stored_step(self.params.key, admission))
        self._calls.before = stored.before
        try:
            return _tool_values.read_receipt(self.tool, stored)
        except _tool_values.UnreadableResultError as error:
            call = _tool_values.read_call(self.tool, stored)
            sighting = await self._calls.look_up_outcome(call)
            if sighting.error:
                await self._calls.wait_for_lookup(sighting.error)
                raise sighting.error from None
            if not isinstance(sighting.result, Applied):
                raise _tool_values.UnreadableStepError(f"{error} (no lookup could recover it)") from error
            return _tool_values.make_receipt(self.tool, call, stored.before, sighting.result.result)

    async def _handle_compensation_error(self, admission: UndoGo, error: Exception) -> NoReturn:
        """Make the step stuck if the error rules out a retry, and otherwise count it as a failed attempt."""
        # The author has marked an unknown outcome as non-retryable, perhaps because one request has no key. Only
        # `undoes_remainder` overrides that.
        is_wrapped = self.params.arguments is None and is_wrapped_unknown(self.tool, error)
        if is_wrapped and self.tool.undoes_remainder:
            await self._handle_failure(admission, error, wait=get_repeat_delay(self.tool))
        if is_non_retryable(self.tool, error):
            advice = _WRAPPED_ADVICE if is_wrapped else ""
            message = self._complete_reason(truncated_message(error)) + advice
            await self._record_outcome(admission, UndoOutcome.FINAL, error=message)
            failure = permanent_error(message, RecordState.STUCK, type=get_tool_error_type(error))
            raise failure from error_if_serializable(error)
        await self._handle_failure(admission, error)

    async def _handle_failure(self, admission: UndoGo, error: Exception, *, wait: float = 0) -> NoReturn:
        """Record an error that allows a retry, and make the step stuck if this was its last attempt.

        `wait` replaces the error's own delay before the retry, in seconds.
        """
        message = f"{type(error).__name__}: {truncated_message(error)}"
        # `TooLate` means that the compensation was not called, so it uses up no attempt. Once the compensation has
        # returned, only its subclass `LookupFailed` is exempt, with which the verification waits for its lookup.
        exempt_type = LookupFailed if self._calls.has_compensated else TooLate
        is_counted = not isinstance(error, exempt_type)
        outcome = UndoOutcome.FAILED if is_counted else UndoOutcome.UNMADE
        await self._record_outcome(admission, outcome, error=message)
        evidence = classify_error(error, self.tool.proves)
        is_exhausted = admission.tries >= self.max_attempts and is_counted
        reason = f"all {admission.tries} attempts failed, {LAST_ATTEMPT_PREFIX}{message}"
        if self._explicit and is_counted:
            failure = await self._explicit.to_failure(error, evidence.retry_after)
            if failure.non_retryable and is_exhausted:  # otherwise a rollback makes the remaining attempts
                await self.runtime.ledger.give_up(self.address, _name_versions(reason))
            raise failure
        if is_exhausted:
            advice = _NOT_FOUND_ADVICE if self._calls.has_found_nothing else ""
            await self._mark_stuck(reason + advice, error)
        seconds = wait or evidence.retry_after
        delay = None if seconds is None else timedelta(seconds=seconds)
        raise ApplicationError(
            truncated_message(error),
            FailedAttempt(state=RecordState.UNDOING),
            type=get_tool_error_type(error),
            next_retry_delay=delay,
        ) from error_if_serializable(error)

    def _complete_reason(self, reason: str) -> str:
        return _name_versions(get_step_kind(self.tool).adapt_advice(self.tool, reason))

    async def _mark_stuck_without_call(
        self, admission: UndoGo, reason: str, error: Exception | None
    ) -> NoReturn:
        """Record the attempt as failed, so that the next one need not wait for it, and mark the step stuck."""
        await self._record_outcome(admission, UndoOutcome.FAILED, error=reason)
        await self._mark_stuck(reason, error)

    async def _mark_stuck(self, reason: str, error: Exception | None) -> NoReturn:
        reason = self._complete_reason(reason)
        await self.runtime.ledger.give_up(self.address, reason)
        cause = None if error is None else error_if_serializable(error)
        message = f"{self.params.step} could not be undone and is still applied: {reason}"
        raise permanent_error(message, RecordState.STUCK, type="Stuck") from cause

    async def _record_outcome(
        self, admission: UndoGo, outcome: UndoOutcome, restoration: JsonValue = None, error: str | None = None
    ) -> RecordState:
        return await self.runtime.steps.undo_finish(
            self.address, admission.attempt, outcome, restoration=restoration, error=error
        )


def _add_facts(
    error: ApplicationError, facts: dict[str, JsonValue] | None, number: int | None
) -> ApplicationError:
    """Put what is known about the compensation's calls in the history, in case the ledger loses it."""
    attempt = error.details[0] if error.details else None
    if facts is None or not isinstance(attempt, FailedAttempt):
        return error
    kept = {name: facts[name] for name in _CALL_FACTS if name in facts}
    if isinstance(returned := kept.get("undo"), dict):  # the compensation's return value may be large
        kept["undo"] = returned | {"value": None}
    details = FailedUndo(**dict(attempt), facts=kept, undo_attempt=number)
    return ApplicationError(
        error.message,
        details,
        *error.details[1:],
        type=error.type,
        non_retryable=error.non_retryable,
        next_retry_delay=error.next_retry_delay,
        category=error.category,
    ).with_traceback(error.__traceback__)


def _name_versions(message: str) -> str:
    return add_version_note(message, get_activity_state().origin) or message


def _dump_reason(params: UndoInput) -> JsonValue:
    """Return the reason that the ledger stores for this undo. A text in `why` names a step with the same reason."""
    if isinstance(params.why, str):
        return {"same_as": make_effect_key(params.saga, params.why)}
    if params.arguments is not None:  # the workflow's own call to the compensation
        return UndoReason(kind="rolled_back").model_dump()
    return params.why.model_dump() if params.why else None


def _parse_reason(stored: JsonValue) -> UndoReason | None:
    if not isinstance(stored, dict):
        return None
    reason = UndoReason.model_validate(stored)
    if reason.kind not in ("requested", "abandoned"):
        return reason
    # The ledger takes these from a claim, whose message starts with the requester's name.
    return reason.model_copy(
        update={"message": reason.message.removeprefix(f"{stored.get('who', SWEEPER_NAME)}: ")}
    )
