"""Classifies and records a forward call that raised, and builds the error that Temporal receives.

`record_failure` is the main path. It also handles an error that prevented the call, or that followed its return. Its
stages must keep their order:

1. `_classify` decides what the error proves.
2. The threads that the call left running must end, because the attempt is in flight until then.
3. `_add_failure` updates `state.failures`, which `_describe_failure` reads to decide about a retry.
4. The outcome is recorded, and the activity fails with the step's state in the ledger.
"""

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
class _Classification:
    """What an error proves by itself.

    Attributes:
        evidence: Whether the attempt had no effect, and whether the error is retryable.
        own_error: Set if the step's own code raised the error, and the error does not classify itself.
        undeclared_error: `own_error`, unless the declaration knows it or it leaves open what the provider did.
        is_classified: Whether the declaration's lists or its classifier know `own_error`.
        is_listed: Whether it is a 5xx response that only a catch-all lists, and that a lookup by key can check.
    """

    evidence: Evidence
    own_error: OwnError | None
    undeclared_error: OwnError | None
    is_classified: bool
    is_listed: bool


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
    classified = _classify(state, error, attempt)
    evidence = classified.evidence
    # Read before the wait for threads, which may outlast the timeout of a call that failed in time.
    has_timed_out = state.has_timed_out() and not isinstance(error, _failures.TooLate)
    await wait_for_threads(attempt, state.extend_deadline, only_abandoned=evidence.nothing_happened)

    # An error that follows the activity's return or its timeout is a lost response, whatever its type.
    is_lost = has_timed_out or not _is_answer(error, classified, attempt)
    facts = _add_failure(
        state,
        TimeoutError() if is_lost else error,
        evidence,
        is_listed=classified.is_listed and not evidence.nothing_happened,
    )
    failed = _describe_failure(state, error, evidence)

    # The activity has failed, but may have written something. A lookup without a key could then take a
    # concurrent call's effect for this call's success.
    may_be_partial = failed.is_definite and not evidence.nothing_happened
    is_lookup_distrusted = False
    if may_be_partial:
        state.baseline = None  # no trial may let a lookup adopt a concurrent call's effect
        if parse_baseline(attempt.before):
            is_lookup_distrusted = True
            await _distrust_lookup(state, attempt)

    reason = f"{_failures.get_tool_error_type(error)}: {_failures.truncated_message(error)}"
    facts |= _describe_error_for_advice(state, error, classified)
    if may_be_partial and not is_lookup_distrusted:
        # The alert comes first, because the outcome may be recorded only after an outage.
        await _report_if_overruled(state, classified)

    # A catch-all that lists the error asks for a retry that does not wait for a late request.
    is_prompt_retry = classified.is_listed and failed.evidence.try_again
    finished = await state.record_outcome(
        failed.outcome,
        error=None if _keeps_earlier_error(state, error) else reason,
        is_answered=failed.is_answered or is_prompt_retry,
        late=0 if is_prompt_retry else state.tool.late_for.total_seconds(),
        facts=facts or None,
    )

    if isinstance(error, CallCancelled):
        raise asyncio.CancelledError
    if isinstance(error, _failures.AsyncCompletionUnsupported):
        raise _failures.to_application_error(error, failed.evidence, finished.state, definite=True) from error
    if finished.is_held and failed.evidence.try_again:
        # No further attempt of a held step begins, so a backoff would only delay the workflow.
        raise _failures.attempt_in_flight_error(0, reason) from error_if_serializable(error)
    if has_timed_out and not failed.is_definite:
        raise await _build_timeout_error(state, failed, finished.state)
    raise _build_call_error(state, failed, finished.state) from error_if_serializable(error)


def _classify(state: ForwardState, error: Exception, attempt: AttemptContext) -> _Classification:
    """Apply the step's declaration to an error. Each later rule overrides the evidence of the earlier ones."""
    proves = functools.partial(classify_call_error, state.tool) if state.was_called else state.tool.proves
    evidence = REFUSED if isinstance(error, EffectFenced) else classify_error(error, proves)

    own_error = _describe_own_error(state, error, attempt)
    is_classified = bool(own_error and proves and run_classifier(error, proves))
    undeclared_error = None if is_classified or _is_inconclusive(state, error) else own_error
    if undeclared_error and undeclared_error.is_final and state.kind.rejects_non_retryable:
        evidence = REFUSED

    is_listed = own_error is not None and evidence.nothing_happened and _is_listed_server_error(state, error)
    if error is attempt.interceptor_error:  # the interceptor never passed the call on
        evidence = dataclasses.replace(evidence, nothing_happened=True)
    elif is_listed:  # a 5xx response can follow a write, so the outcome stays open for the lookup
        evidence = dataclasses.replace(evidence, nothing_happened=False)
    return _Classification(
        evidence=evidence,
        own_error=own_error,
        undeclared_error=undeclared_error,
        is_classified=is_classified,
        is_listed=is_listed,
    )


def _is_answer(error: Exception, classified: _Classification, attempt: AttemptContext) -> bool:
    """Return whether the error is the activity's own report of its call, or proves that nothing happened."""
    if classified.own_error or classified.evidence.nothing_happened:
        return True
    return _wraps_own_error(error, attempt)


def _describe_error_for_advice(
    state: ForwardState, error: Exception, classified: _Classification
) -> dict[str, JsonValue]:
    """Return the fact from which the alert about a step in doubt advises to declare this error, if it should."""
    if classified.own_error is None:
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


async def _report_if_overruled(state: ForwardState, classified: _Classification) -> None:
    """Alert if the settling will adopt an earlier attempt's effect, although this repeat has failed definitely."""
    if classified.undeclared_error is None or not state.repeats_found_effect:
        return
    if state.tool.undo_if_unsure or state.sighting.is_complete:
        return  # the effect will be undone, or is known to be complete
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
    is_repeat = _may_be_refused_as_repeat(state, error)
    changes: dict[str, object] = {
        "listed_errors": earlier.listed_errors + 1 if is_listed else earlier.listed_errors,
        "baseline": (earlier.baseline or state.baseline) if evidence.nothing_happened else None,
    }
    if state.forbids_repeat and _is_answered_by_409(error, evidence):
        changes["answered_attempt"] = state.attempt_number
    may_be_first_effect = state.is_first_call or state.sighting.finding is Finding.NOTHING
    if may_be_first_effect and not earlier.own_error:
        changes["since"] = activity.info().started_time.timestamp()
    updated = earlier.model_copy(update=changes)
    state.failures = updated.add(error, evidence, is_first=state.is_first_call, is_repeat=is_repeat)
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


def _is_answered_by_409(error: Exception, evidence: Evidence) -> bool:
    """Return whether the provider answered with a 409 that leaves the outcome unknown, and no response was lost."""
    return find_statuses(error) == {409} and not evidence.nothing_happened and not is_interruption(error)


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
    # Only an error that is itself labelled non-retryable counts as the provider's answer. A type that the retry policy
    # merely lists may be the client's timeout.
    is_labelled = is_final and isinstance(error, ApplicationError) and error.non_retryable
    is_answered = not state.was_called or (is_labelled and not _is_inconclusive(state, error))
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
