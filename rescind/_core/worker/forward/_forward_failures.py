"""Classifies and records a forward call that raised, and builds the error that Temporal receives.

`record_failure` is the main path. It also handles an error that prevented the call, or that followed its return. Its
stages must keep their order:

1. `_classify` decides what the error proves. The requests of the call can withdraw that (`wire/_request_log.py`).
2. The threads that the call left running must end, because the attempt is in flight until then.
3. `_add_failure` updates `state.failures`, which `_describe_failure` reads to decide about a retry.
4. After a definite failure that may have had an effect, `_prevent_or_report_adoption` writes to the ledger or alerts.
5. The outcome is recorded. Only then may `_declined_calls.py` check a decline, so that no crash can withdraw it.
6. The activity fails with the step's state in the ledger.

The first row that fits gives the recorded outcome. The last column says whether a lookup's "not found" counts only once
the provider's delay has passed, because a request of this attempt may still arrive.

| The error | Outcome | Waits for a late request |
|---|---|---|
| `TooLate` | `unmade` | no |
| Proves that nothing happened, and its requests agree | `nothing` if the step is retried, else `refused` | no |
| Any other error before the call | `unknown` | only for a stated delay |
| An `ApplicationError` with `non_retryable=True`, unless `is_inconclusive` | `unknown` | only for a stated delay |
| Any other error | `unknown` | yes |

An error is *non-retryable* by its own flag, or because the retry policy lists its type. `OwnError.is_final` stores
that. A failure is *definite* if an `undoable` activity's call raised such an error.
"""

import asyncio
import dataclasses
import functools
from contextlib import suppress
from typing import Any, NoReturn

from pydantic import JsonValue
from temporalio.exceptions import ApplicationError, RetryState, TimeoutType

from rescind._core.adapters._decline_advice import OwnError, describe_for_advice
from rescind._core.adapters._declines import (
    classify_call_error,
    find_statuses,
    is_denial,
    is_inconclusive,
    is_stated_decline,
    is_unsent,
)
from rescind._core.adapters._lookup import contradict_baseline, parse_baseline
from rescind._core.adapters._step_kind import TOOL_KIND, has_state
from rescind._core.contract._errors import (
    RescindError,
    error_if_serializable,
    get_cause_message,
    truncate_text,
)
from rescind._core.contract._models import Call, Repeat
from rescind._core.ledger._errors import EffectFenced, LedgerError
from rescind._core.ledger._requests import FinishRequest
from rescind._core.protocol._evidence import Finding
from rescind._core.protocol._states import RecordState
from rescind._core.wire._request_log import Doubt
from rescind._core.worker.coordination._step_notices import report_earlier_write, report_overruled_error
from rescind._core.worker.forward._declined_calls import check_decline
from rescind._core.worker.forward._forward_state import ForwardState
from rescind._core.worker.lookup._call_failures import CallCircumstances, has_judged_errors
from rescind._core.worker.runtime import _existing_activities, _failures
from rescind._core.worker.runtime._attempt import AttemptContext, CallCancelled
from rescind._core.worker.runtime._backoff import compute_retry_delay
from rescind._core.worker.runtime._error_frames import attach_frames
from rescind._core.worker.runtime._existing_activities import timeout_error
from rescind._core.worker.runtime._last_error import fetch_call_error
from rescind._core.worker.runtime._response_bodies import to_cause_with_body
from rescind._core.worker.runtime._runtime import is_late_return
from rescind._core.worker.runtime._threads import wait_for_threads
from rescind.evidence import REFUSED, UNKNOWN, Evidence, Refused, Unproven, classify_error
from rescind.evidence._classification import AttemptOutcome, StatedEvidence, run_classifier

_MAX_QUOTED_CHARS = 120

_MAX_RECORDED_ERRORS = 10
"""A step keeps the types of this many errors, for the advice in an alert. Its retries may be unlimited."""


@dataclasses.dataclass(frozen=True, slots=True)
class _Classification:
    """What an error alone proves.

    Attributes:
        evidence: Whether the attempt had no effect, and whether the error is retryable.
        own_error: Set if the step's own code raised the error, and the error does not classify itself.
        undeclared_error: `own_error`, unless the declaration knows it or it leaves open what the provider did.
        is_classified: Whether the declaration's lists or its classifier know `own_error`.
        withdrawn_by: The writes because of which the error does not prove what its declaration says.
        earlier_write: The writes that precede an error which still counts as having had no effect.
    """

    evidence: Evidence
    own_error: OwnError | None
    undeclared_error: OwnError | None
    is_classified: bool
    withdrawn_by: Doubt | None
    earlier_write: Doubt | None


@dataclasses.dataclass(frozen=True, slots=True)
class _FailedCall:
    """A call that raised, and what follows from it.

    Attributes:
        error: What the call raised.
        evidence: The error's classification, with `try_again` set to whether the step is retried.
        has_no_request_left: Whether no request of the attempt can still arrive.
        is_definite: Whether an `undoable` activity's call raised a non-retryable error.
        is_out_of_time: Whether only the call's Schedule-To-Close timeout prevents a retry.
    """

    error: Exception
    evidence: Evidence
    has_no_request_left: bool
    is_definite: bool
    is_out_of_time: bool

    @property
    def outcome(self) -> AttemptOutcome:
        """The outcome to record."""
        return AttemptOutcome.UNMADE if isinstance(self.error, _failures.TooLate) else self.evidence.outcome


async def record_failure(
    state: ForwardState, error: Exception, attempt: AttemptContext, *, call: Call[Any] | None = None
) -> NoReturn:
    """Record what the error proves. Raise the failure from which Temporal decides whether to retry.

    `call` is needed if it may have been made.
    """
    classified = _classify(state, error, attempt)
    with attach_frames(error, classified.evidence, is_first=state.was_called and state.counted_attempts == 1):
        await _record_and_raise(state, error, attempt, classified, call)


async def _record_and_raise(
    state: ForwardState,
    error: Exception,
    attempt: AttemptContext,
    classified: _Classification,
    call: Call[Any] | None,
) -> NoReturn:
    evidence = classified.evidence
    # Read before the wait for threads, which may outlast the timeout of a call that failed in time.
    has_timed_out = state.has_timed_out() and not isinstance(error, _failures.TooLate)
    await wait_for_threads(attempt, state.extend_deadline, only_abandoned=evidence.nothing_happened)

    # An error that follows the activity's return or its timeout is a lost response, whatever its type. It enters
    # `state.failures` as a timeout.
    is_lost = has_timed_out or not _shows_how_call_ended(error, classified, attempt)
    facts = _add_failure(state, TimeoutError() if is_lost else error, classified)
    if state.was_called and is_late_return(error) and state.tool.lookup:
        state.failures = state.failures.model_copy(update={"has_returned_late": True})
        facts |= state.failures.to_facts()
    if state.forbids_repeat and (resent := state.requests.find_resent_write()):
        state.failures = state.failures.model_copy(update={"resent": resent})
        facts |= state.failures.to_facts()
    failed = _describe_failure(state, error, evidence)
    if failed.is_definite and not evidence.nothing_happened:
        await _prevent_or_report_adoption(state, attempt, classified)

    reason = f"{_failures.get_tool_error_type(error)}: {_failures.truncated_message(error)}"
    if doubt := classified.withdrawn_by:
        # An alert shows only the start of a reason, and an SDK's message can quote a whole response.
        reason = truncate_text(reason, _MAX_QUOTED_CHARS)
        reason += f" (this does not show what became of {', '.join(doubt.names)}. {doubt.remedy})"
    facts |= _describe_error_for_advice(state, error, classified)
    finished = await state.record_outcome(
        FinishRequest(
            failed.outcome,
            error=None if _keeps_earlier_error(state, error) else reason,
            is_answered=failed.has_no_request_left,
            facts=facts or None,
        )
    )

    written = classified.earlier_write
    if written:
        await report_earlier_write(state.runtime, state.params, written)
        state.doubtful_requests = written.names
    if call and state.was_called and error is not attempt.interceptor_error:
        await check_decline(
            state, call, attempt, error, evidence, follows_main_write=bool(written and written.is_main)
        )
    if isinstance(error, CallCancelled):
        raise asyncio.CancelledError
    if isinstance(error, _failures.AsyncCompletionUnsupported):
        raise _failures.to_application_error(error, failed.evidence, finished.state, definite=True) from error
    if finished.is_held and failed.evidence.try_again:
        # No further attempt of a held step begins, so a backoff would only delay the workflow.
        if isinstance(error, _failures.InFlight):
            raise _failures.planned_wait_error(0, reason) from error_if_serializable(error)
        raise _failures.attempt_in_flight_error(0, reason) from error_if_serializable(error)
    if has_timed_out and not failed.is_definite:
        raise await _build_timeout_error(state, failed, finished.state)
    if _has_found_incomplete_work(state, error) and (earlier := await _fetch_earlier_error(state)):
        raise _repeat_earlier_error(earlier, finished.state) from earlier
    raise _build_call_error(state, failed, classified, finished.state) from to_cause_with_body(error)


def _classify(state: ForwardState, error: Exception, attempt: AttemptContext) -> _Classification:
    """Apply the step's declaration to an error. Each later rule overrides the evidence of the earlier ones."""
    proves = functools.partial(classify_call_error, state.tool) if state.was_called else state.tool.proves
    evidence = REFUSED if isinstance(error, EffectFenced) else classify_error(error, proves)

    own_error = _describe_own_error(state, error, attempt)
    is_classified = bool(own_error and proves and run_classifier(error, proves))
    undeclared_error = None if is_classified or _is_inconclusive(state, error) else own_error
    if undeclared_error and undeclared_error.is_final and state.kind.rejects_non_retryable:
        evidence = REFUSED

    withdrawn_by = earlier_write = None
    if evidence.nothing_happened and not (is_stated_decline(error) or isinstance(error, _failures.TooLate)):
        earlier_write = state.requests.find_earlier_write(find_statuses(error), is_unsent=is_unsent(error))
        withdrawn_by = state.requests.find_lost_write() or _select_repeated_write(
            state, evidence, earlier_write
        )
    if withdrawn_by:
        evidence = UNKNOWN.after(evidence.retry_after)
        earlier_write = None

    if error is attempt.interceptor_error:  # the interceptor never passed the call on
        evidence = dataclasses.replace(evidence, nothing_happened=True)
    return _Classification(
        evidence=evidence,
        own_error=own_error,
        undeclared_error=undeclared_error,
        is_classified=is_classified,
        withdrawn_by=withdrawn_by,
        earlier_write=earlier_write,
    )


def _select_repeated_write(state: ForwardState, evidence: Evidence, earlier: Doubt | None) -> Doubt | None:
    """Return the earlier writes if a retry must not take them for nothing, as after a 429 to the second request.

    A final decline stands, because a provider may list the payment that it has declined. A write that is not the main
    one may be a login, so it counts only if it would be repeated, and a lookup can settle that without an operator.
    """
    if not (earlier and evidence.try_again):
        return None
    can_settle = state.tool.lookup is not None and not has_state(state.tool)
    return earlier if earlier.is_main or (state.forbids_repeat and can_settle) else None


def _shows_how_call_ended(error: Exception, classified: _Classification, attempt: AttemptContext) -> bool:
    """Return whether the error is the activity's own report of its call, or proves that nothing happened."""
    if classified.own_error or classified.evidence.nothing_happened:
        return True
    return _wraps_own_error(error, attempt)


def _describe_error_for_advice(
    state: ForwardState, error: Exception, classified: _Classification
) -> dict[str, JsonValue]:
    """Return the fact from which the alert about a step in doubt advises to declare this error, if it should."""
    if classified.own_error is None or classified.withdrawn_by:
        return {}
    advised = describe_for_advice(error, classified.own_error, is_classified=classified.is_classified)
    if advised is None or classified.evidence.nothing_happened:
        return {}
    if state.counted_attempts > _MAX_RECORDED_ERRORS:
        return {}
    # A `Tool` has no list of errors that could overrule its classifier, so there is nothing to advise.
    if classified.is_classified and state.kind is TOOL_KIND:
        return {}
    return advised.to_facts(state.attempt_number)


async def _prevent_or_report_adoption(
    state: ForwardState, attempt: AttemptContext, classified: _Classification
) -> None:
    """Keep a later lookup from silently turning a definite failure into a success.

    For example, a charge fails definitely, while a concurrent call pays the same order. The lookup by order number
    found nothing before the call, so it would take that payment for this step's. The baseline that said "nothing" is
    therefore withdrawn. A step without a stored baseline may need an alert instead.

    This must run before the outcome is recorded, which may be delayed by an outage.
    """
    if parse_baseline(attempt.before):
        with suppress(LedgerError, _failures.TooLate):
            await state.store_before_image(contradict_baseline(attempt.before))
    else:
        await _report_if_overruled(state, classified)


async def _report_if_overruled(state: ForwardState, classified: _Classification) -> None:
    """Alert if the settling will adopt an earlier attempt's effect, although this repeat has failed definitely."""
    if classified.undeclared_error is None or not state.repeats_found_effect:
        return
    if state.tool.undo_if_unsure or state.sighting.is_complete:
        return  # the effect will be undone, or is known to be complete
    if state.failures.is_adoption_doubtful:
        return  # the settling alerts, unless it undoes the effect
    await report_overruled_error(state.runtime, state.params, classified.undeclared_error.type)


def _keeps_earlier_error(state: ForwardState, error: Exception) -> bool:
    """Return whether this retry only waited or ran an inconclusive lookup, so that the provider's error is kept."""
    if state.was_called or state.is_first_call:
        return False
    return isinstance(error, _failures.TooLate | Unproven)


def _wraps_own_error(error: Exception, attempt: AttemptContext) -> bool:
    """Return whether the activity raised `Unproven` from another error.

    An activity does so to keep the error of its second request from the classifier, which would take it as proof that
    nothing happened.
    """
    return (
        isinstance(error, Unproven)
        and bool(error.__cause__ or error.__context__)
        and not attempt.has_returned
    )


def _has_found_incomplete_work(state: ForwardState, error: Exception) -> bool:
    """Return whether a retry ends without a call, because its lookup has found partial work or a denied call's."""
    if state.was_called or not isinstance(error, Unproven):
        return False
    sighting = state.sighting
    return sighting.finding is Finding.PARTIAL_EFFECT or state.failures.forbids_adoption(state.tool, sighting)


async def _fetch_earlier_error(state: ForwardState) -> BaseException | None:
    """Return the provider's last error. Temporal keeps none for a local activity, and the ledger only its text."""
    error = await fetch_call_error()
    if error is not None or not state.recorded_error:
        return error
    error_type, _, message = state.recorded_error.partition(": ")
    return ApplicationError(message or error_type, type=error_type if message else None)


def _repeat_earlier_error(earlier: BaseException, recorded: RecordState) -> ApplicationError:
    """Build the step's failure from an earlier attempt's error, on which its workflow may base a fallback."""
    error_type = _failures.get_tool_error_type(earlier)
    return _failures.permanent_error(get_cause_message(earlier), recorded, type=error_type)


def _add_failure(state: ForwardState, error: Exception, classified: _Classification) -> dict[str, JsonValue]:
    """Add the error of an `undoable` activity with a lookup to `state.failures`, and return the facts to record."""
    if not has_judged_errors(state.tool):
        return {}
    if not state.was_called:
        is_unknown = not (classified.evidence.nothing_happened or state.is_first_call)
        has_looked_up = state.sighting.finding is not Finding.NO_LOOKUP
        return state.failures.add_lookup().to_facts() if is_unknown and has_looked_up else {}
    call = CallCircumstances(
        attempt_number=state.attempt_number,
        is_first=state.is_first_call,
        has_found_nothing=state.sighting.finding is Finding.NOTHING,
        has_failed_lookup=state.sighting.finding is Finding.FAILED,
        may_be_repeat=_may_be_refused_as_repeat(state, error),
        follows_write=bool(classified.withdrawn_by and not state.requests.find_lost_write()),
        forbids_repeat=state.forbids_repeat,
        baseline=state.baseline,
    )
    state.failures = state.failures.add(error, classified.evidence, call)
    return state.failures.to_facts()


def _may_be_refused_as_repeat(state: ForwardState, error: Exception) -> bool:
    """Return whether the call may have failed only because an earlier attempt had already made its effect."""
    if state.is_first_call:
        return False
    if state.sighting.finding not in (Finding.NOTHING, Finding.NO_LOOKUP):
        return True
    # No effect was found, but that is no proof while an unanswered request may still arrive. With `idempotent=False`
    # the retry has waited for such a request, and an earlier attempt that raised its own error was answered.
    if state.forbids_repeat or state.failures.own_error:
        return False
    return not is_denial(error)  # a 403 turns the caller away, whether or not the effect exists


def _is_inconclusive(state: ForwardState, error: Exception) -> bool:
    return is_inconclusive(error, has_lookup=state.tool.lookup is not None)


def _describe_own_error(state: ForwardState, error: Exception, attempt: AttemptContext) -> OwnError | None:
    """Return None unless the step's own code has ended with an error that does not classify itself."""
    is_from_call = state.was_called and not attempt.has_returned
    if not is_from_call or isinstance(error, StatedEvidence | RescindError):
        return None
    return OwnError(
        _failures.get_tool_error_type(error), _existing_activities.is_non_retryable(error, state.params)
    )


def _describe_failure(state: ForwardState, error: Exception, evidence: Evidence) -> _FailedCall:
    """Decide what a failure means for the step, without recording anything."""
    is_non_retryable = state.was_called and _existing_activities.is_non_retryable(error, state.params)
    is_definite = is_non_retryable and state.kind.keeps_temporal_semantics
    # Only an error with its own flag shows that the provider has responded. A type that the retry policy merely lists
    # may be the client's timeout.
    has_own_flag = is_non_retryable and isinstance(error, ApplicationError) and error.non_retryable
    has_no_request_left = not state.was_called or (has_own_flag and not _is_inconclusive(state, error))
    may_retry = _may_retry(state, error, evidence, is_definite=is_definite)
    delay = compute_retry_delay() if evidence.retry_after is None else evidence.retry_after
    is_extra_retry = state.repeats_found_effect and state.counted_attempts >= state.tool.retries.tries
    if is_extra_retry and 0 < state.own_retry_seconds < delay:
        # The extra retries end before the backoff would. The next attempt only adopts the effect, so it starts then.
        delay = state.own_retry_seconds
        evidence = evidence.after(delay)
    has_time = delay < state.seconds_left
    return _FailedCall(
        error,
        dataclasses.replace(evidence, try_again=may_retry and has_time),
        has_no_request_left=has_no_request_left,
        is_definite=is_definite,
        is_out_of_time=may_retry and not has_time,
    )


def _may_retry(state: ForwardState, error: Exception, evidence: Evidence, *, is_definite: bool) -> bool:
    """Return whether the error, the tool and the attempt limit allow another attempt."""
    if isinstance(error, _failures.TooLate):  # this attempt does not count
        return True
    if is_definite or not evidence.try_again:
        return False
    if state.tool.repeats is Repeat.NEVER and not evidence.nothing_happened:
        return False
    return state.counted_attempts < state.max_attempts


async def _build_timeout_error(state: ForwardState, failed: _FailedCall, recorded: RecordState) -> Exception:
    kind = TimeoutType.SCHEDULE_TO_CLOSE if failed.is_out_of_time else state.get_timeout_type()
    if failed.evidence.try_again:
        return timeout_error(kind, recorded, is_last=False)
    return timeout_error(kind, recorded, cause=await _existing_activities.fetch_previous_error())


def _build_call_error(
    state: ForwardState, failed: _FailedCall, classified: _Classification, recorded: RecordState
) -> ApplicationError:
    is_listed = state.kind.is_rejection(failed.error)
    final_state = RetryState.NON_RETRYABLE_FAILURE if is_listed else None
    is_listed_as_final = failed.is_definite and state.kind.rejects_non_retryable
    is_declared_decline = is_listed or is_listed_as_final or isinstance(failed.error, Refused)
    # A classifier calls both a declined card and a missing permission final, so the status tells them apart.
    is_declined_payment = not classified.evidence.try_again and 402 in find_statuses(failed.error)
    return _failures.to_application_error(
        failed.error,
        failed.evidence,
        recorded,
        # With `definite`, the step fails even if the settling finds its effect. That would be wrong for a call that
        # repeats an effect which the lookup has found, because it may have failed only for being a repeat.
        definite=failed.is_definite and not state.repeats_found_effect,
        retry_state=RetryState.TIMEOUT if failed.is_out_of_time else final_state,
        requests=state.doubtful_requests,
        is_decline=is_declared_decline or is_declined_payment,
    )
