"""Classifies and records a forward call that raised, and builds the error that Temporal receives."""

from __future__ import annotations

import asyncio
import dataclasses
import functools
from contextlib import suppress
from typing import NoReturn

from pydantic import JsonValue
from temporalio import activity
from temporalio.exceptions import ApplicationError, RetryState, TimeoutType

from rescind._core.adapters._declines import (
    OwnError,
    classify_call_error,
    describe_for_advice,
    find_statuses,
    is_denial,
    is_inconclusive,
    is_interruption,
    needs_lookup,
)
from rescind._core.adapters._lookup import contradict_baseline, parse_baseline
from rescind._core.adapters._step_kind import TOOL_KIND
from rescind._core.contract._errors import RescindError, error_if_serializable
from rescind._core.contract._models import Repeat
from rescind._core.ledger._errors import EffectFenced, LedgerError
from rescind._core.protocol._evidence import Finding
from rescind._core.protocol._states import RecordState
from rescind._core.worker import _existing_activities, _failures
from rescind._core.worker._attempt import AttemptContext, CallCancelled
from rescind._core.worker._backoff import compute_retry_delay
from rescind._core.worker._existing_activities import timeout_error
from rescind._core.worker._forward_state import ForwardState
from rescind._core.worker._step_notices import report_overruled_error
from rescind._core.worker._threads import wait_for_threads
from rescind.evidence import REFUSED, Evidence, Unproven, classify_error
from rescind.evidence._classification import AttemptOutcome, StatedEvidence, run_classifier

_MAX_RECORDED_ERRORS = 10
"""A step keeps the types of this many errors, for the advice in an alert. Its retries may be unlimited."""


@dataclasses.dataclass(frozen=True, slots=True)
class _FailedCall:
    """A call that raised, and what follows from it.

    Attributes:
        error: What the call raised.
        evidence: The error's classification, with `try_again` set to whether the step is retried.
        is_answered: Whether no request of the attempt can still arrive.
        is_definite: Whether the application's activity itself reported a failure that is final.
        is_out_of_time: Whether only the call's Schedule-To-Close timeout prevents a retry.
    """

    error: Exception
    evidence: Evidence
    is_answered: bool
    is_definite: bool
    is_out_of_time: bool

    @property
    def outcome(self) -> AttemptOutcome:
        """The outcome to record."""
        return AttemptOutcome.UNMADE if isinstance(self.error, _failures.TooLate) else self.evidence.outcome


async def record_failure(state: ForwardState, error: Exception, attempt: AttemptContext) -> NoReturn:
    """Record what the error proves. Raise the failure from which Temporal decides whether to retry."""
    proves = functools.partial(classify_call_error, state.tool) if state.was_called else state.tool.proves
    evidence = REFUSED if isinstance(error, EffectFenced) else classify_error(error, proves)
    raised = _describe_own_error(state, error, attempt)
    is_classified = bool(raised and proves and run_classifier(error, proves))
    own = None if is_classified or _is_inconclusive(state, error) else raised
    if own and own.is_final and state.kind.rejects_non_retryable:
        evidence = REFUSED
    is_listed = bool(raised) and evidence.nothing_happened and _is_listed_server_error(state, error)
    if is_listed or error is attempt.interceptor_error:
        evidence = dataclasses.replace(evidence, nothing_happened=error is attempt.interceptor_error)
    has_timed_out = state.has_timed_out() and not isinstance(error, _failures.TooLate)
    await wait_for_threads(attempt, state.extend_deadline, only_abandoned=evidence.nothing_happened)
    # An error that follows the activity's return or its timeout is a lost response, whatever its type.
    is_lost = has_timed_out or not (raised or evidence.nothing_happened or _wraps_own_error(error, attempt))
    facts = _add_failure(
        state,
        TimeoutError() if is_lost else error,
        evidence,
        is_listed=is_listed and not evidence.nothing_happened,
    )
    failed = _describe_failure(state, error, evidence)
    if may_be_partial := failed.is_definite and not evidence.nothing_happened:
        state.baseline = None  # no trial may let a lookup adopt a concurrent call's effect
    if is_distrusted := may_be_partial and parse_baseline(attempt.before):
        await _distrust_lookup(state, attempt)
    reason = f"{_failures.get_tool_error_type(error)}: {_failures.truncated_message(error)}"
    is_kept = not evidence.nothing_happened and state.counted_attempts <= _MAX_RECORDED_ERRORS
    # A `Tool` that has left an error open with its classifier has no list to overrule it.
    is_kept = is_kept and not (is_classified and state.kind is TOOL_KIND)
    kept = raised and describe_for_advice(error, raised, is_classified=is_classified)
    is_adopted = state.repeats_found_effect and not (
        is_distrusted or state.tool.undo_if_unsure or state.sighting.is_complete
    )
    # This comes first, because the outcome may be recorded only after an outage.
    if own and may_be_partial and is_adopted:
        await report_overruled_error(state.runtime, state.params, own.type)
    # A retry that only waits, or whose lookup leaves the outcome open, keeps the provider's error.
    is_wait = isinstance(error, _failures.TooLate | Unproven) and not (
        state.was_called or state.is_first_call
    )
    is_prompt = is_listed and failed.evidence.try_again  # the list asks for a retry without a wait
    finished = await state.record_outcome(
        failed.outcome,
        error=None if is_wait else reason,
        is_answered=failed.is_answered or is_prompt,
        late=0 if is_prompt else state.tool.late_for.total_seconds(),
        facts=facts | kept.to_facts(state.attempt_number) if kept and is_kept else facts or None,
    )
    if isinstance(error, CallCancelled):
        raise asyncio.CancelledError
    if isinstance(error, _failures.AsyncCompletionUnsupported):
        raise _failures.to_application_error(error, failed.evidence, finished.state, definite=True) from error
    if finished.is_held and failed.evidence.try_again:  # a backoff would only delay the workflow
        raise _failures.attempt_in_flight_error(0, reason) from error_if_serializable(error)
    if has_timed_out and not failed.is_definite:
        raise await _build_timeout_error(state, failed, finished.state)
    raise _build_call_error(state, failed, finished.state) from error_if_serializable(error)


def _wraps_own_error(error: Exception, attempt: AttemptContext) -> bool:
    """An activity raises `Unproven` from a later request's error to keep that error from its classifier."""
    return (
        isinstance(error, Unproven)
        and bool(error.__cause__ or error.__context__)
        and not attempt.has_returned
    )


def _is_listed_server_error(state: ForwardState, error: Exception) -> bool:
    is_caught = state.kind.is_caught_by_catch_all(error) and not state.kind.is_transactional
    return is_caught and needs_lookup(state.tool, error, is_optional=True)


def _add_failure(
    state: ForwardState, error: Exception, evidence: Evidence, *, is_listed: bool
) -> dict[str, JsonValue]:
    """Add the error of an `undoable` activity with a lookup to `state.failures`, and return the facts to record."""
    if not (state.was_called and state.kind.lookup) or state.kind.is_transactional:
        return {}
    earlier = state.failures
    # "Not found" is no proof while an unanswered request may still arrive. But a 403 refuses no repeat.
    was_absent = state.sighting.finding in (Finding.NOTHING, Finding.NO_LOOKUP) and (
        state.forbids_repeat or earlier.own_error or is_denial(error)
    )
    changes: dict[str, object] = {
        "listed_errors": earlier.listed_errors + is_listed,
        "baseline": (earlier.baseline or state.baseline) if evidence.nothing_happened else None,
    }
    if (
        state.forbids_repeat
        and find_statuses(error) == {409}
        and not (evidence.nothing_happened or is_interruption(error))
    ):
        changes["answered_attempt"] = state.attempt_number
    may_be_first_effect = state.is_first_call or state.sighting.finding is Finding.NOTHING
    if may_be_first_effect and not earlier.own_error:
        changes["since"] = activity.info().started_time.timestamp()
    state.failures = earlier.model_copy(update=changes).add(
        error,
        evidence,
        is_first=state.is_first_call,
        is_repeat=not (state.is_first_call or was_absent),
    )
    return state.failures.to_facts()


def _is_inconclusive(state: ForwardState, error: Exception) -> bool:
    return is_inconclusive(error, has_lookup=state.tool.lookup is not None)


def _describe_own_error(state: ForwardState, error: Exception, attempt: AttemptContext) -> OwnError | None:
    """Return None unless the step's own code has ended with an error that does not classify itself."""
    is_from_call = state.was_called and not attempt.has_returned
    if not is_from_call or isinstance(error, StatedEvidence | RescindError):
        return None
    return OwnError(
        _failures.get_tool_error_type(error), _existing_activities.is_definite_failure(error, state.params)
    )


def _describe_failure(state: ForwardState, error: Exception, evidence: Evidence) -> _FailedCall:
    """Decide what a failure means for the step, without recording anything."""
    is_final = state.was_called and _existing_activities.is_definite_failure(error, state.params)
    is_definite = is_final and state.kind.keeps_temporal_semantics
    # A type that only the retry policy lists may be the client's timeout.
    is_labelled = is_final and isinstance(error, ApplicationError) and error.non_retryable
    is_answered = not state.was_called or (is_labelled and not _is_inconclusive(state, error))
    may_retry = _may_retry(state, error, evidence, is_definite=is_definite)
    delay = compute_retry_delay() if evidence.retry_after is None else evidence.retry_after
    is_extra_retry = state.repeats_found_effect and state.counted_attempts >= state.tool.retries.tries
    if is_extra_retry and 0 < state.own_retry_seconds < delay:  # the next attempt only adopts the effect
        evidence = evidence.after(delay := state.own_retry_seconds)
    has_time = delay < state.seconds_left
    return _FailedCall(
        error,
        dataclasses.replace(evidence, try_again=may_retry and has_time),
        is_answered=is_answered,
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


def _build_call_error(state: ForwardState, failed: _FailedCall, recorded: RecordState) -> ApplicationError:
    final_state = RetryState.NON_RETRYABLE_FAILURE if state.kind.is_rejection(failed.error) else None
    return _failures.to_application_error(
        failed.error,
        failed.evidence,
        recorded,
        # A call that repeats an effect which the lookup found may have failed only for being a repeat.
        definite=failed.is_definite and not state.repeats_found_effect,
        retry_state=RetryState.TIMEOUT if failed.is_out_of_time else final_state,
    )


async def _distrust_lookup(state: ForwardState, attempt: AttemptContext) -> None:
    """Record that the activity failed, so that no recovery path adopts an effect that a concurrent call made."""
    with suppress(LedgerError, _failures.TooLate):
        await state.store_before_image(contradict_baseline(attempt.before))
