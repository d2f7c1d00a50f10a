"""Failures raised by the activity wrappers. Each carries the step's ledger state in its details.

Their failure types must not change. Histories store them, and workflows, reports, `_last_error.py` and the failover
repair match them as strings. That includes the class names `TooLate` and `InFlight`, which become failure types.
"""

import asyncio
import random
from collections.abc import Generator
from contextlib import contextmanager
from datetime import timedelta

from temporalio import activity
from temporalio.exceptions import ApplicationError, ApplicationErrorCategory

from rescind._core._timings import TIMINGS
from rescind._core.contract._errors import (
    TAKEN_OVER_FAILURE_TYPE,
    mask_error_messages,
    truncate_and_escape,
)
from rescind._core.contract._sentences import IN_FLIGHT_WAIT_PREFIX, NOT_STARTED_MARK
from rescind._core.ledger._errors import IllegalTransition, TakenOver
from rescind._core.ledger._results import LedgerRefusal, Refusal
from rescind._core.protocol._locks import BLOCKED_FAILURE_TYPE
from rescind._core.protocol._payloads import FailedAttempt
from rescind._core.protocol._remote_calls import CALL_NOT_ENDED_FAILURE_TYPE
from rescind._core.protocol._states import RecordState
from rescind._core.worker.runtime._response_bodies import add_response_body
from rescind.evidence import Evidence, NothingHappened, Unproven
from rescind.evidence._classification import StatedEvidence
from rescind.evidence._exception_utils import error_message, iter_causes, mark_stand_in

_RETRY_MARGIN_SECONDS = 0.05
"""Added to a retry delay so that the next attempt does not start just before the deadline."""

_RESERVED_FAILURE_TYPES = frozenset(
    {TAKEN_OVER_FAILURE_TYPE, "ContractBroken", "ResultTooLarge", "KeyReused", BLOCKED_FAILURE_TYPE}
)
"""The workflow infers a step's outcome from these failure types, so tool errors must not use them."""

_FAILURE_TYPE_BY_REFUSAL = {
    Refusal.SAGA_NOT_OPEN: TAKEN_OVER_FAILURE_TYPE,
    Refusal.SAGA_COMMITTED: TAKEN_OVER_FAILURE_TYPE,
    Refusal.SAGA_CLOSED: TAKEN_OVER_FAILURE_TYPE,
    Refusal.KEY_REUSED: "KeyReused",
}
"""Ledger rejections that have their own failure type."""


class TooLate(NothingHappened):
    """The worker started an attempt too late to meet its deadline. No call was made; the attempt is not counted."""


class InFlight(TooLate):
    """An earlier attempt's request may still arrive. No call was made; the attempt is not counted."""


class AsyncCompletionUnsupported(Unproven):
    """The call left its result to someone else. Its effect may exist, but the step fails whatever a lookup finds."""


@contextmanager
def convert_base_exceptions() -> Generator[None]:
    """Convert a tool's `BaseException` to RuntimeError, so that the attempt is recorded and the worker survives.

    `sys.exit()` would otherwise stop every worker that retries the call, and a task cancelled inside a tool does not
    cancel the step. Exceptions that shut down the worker itself propagate.
    """
    try:
        yield
    except Exception, GeneratorExit, KeyboardInterrupt:
        raise
    except asyncio.CancelledError as error:
        task = asyncio.current_task()
        if task is not None and task.cancelling():
            raise
        raise _to_runtime_error(error) from None
    except BaseException as error:  # noqa: BLE001  (not an `Exception`, so nothing else would classify it)
        raise _to_runtime_error(error) from None


def _to_runtime_error(error: BaseException) -> RuntimeError:
    message = error_message(error)
    cause = f"{type(error).__name__}: {message}" if message else type(error).__name__
    return mark_stand_in(RuntimeError(f"the tool was interrupted by {cause}"))


@contextmanager
def sanitize_error_messages() -> Generator[None]:
    """Mask the secrets in any exception raised in the block, in place because it is classified by its type.

    A message is otherwise changed only if it has a lone surrogate (left by providers that truncate text), which
    Temporal could not deliver. Even a huge one stays whole, because its end may have the code of a decline.
    """
    try:
        yield
    except Exception as error:
        mask_error_messages(error)
        raise


def truncated_message(error: BaseException) -> str:
    """Return the error's sanitized message, or its type name if the message is empty."""
    return truncate_and_escape(add_response_body(error_message(error) or _describe_blank_error(error), error))


def _describe_blank_error(error: BaseException) -> str:
    """Describe an error without a message by its type, or by its cause if it only wraps one to classify it."""
    current = error
    for current in iter_causes(error):
        if error_message(current):
            return error_message(current)
        if not isinstance(current, StatedEvidence):
            break
    return type(current).__name__


def to_application_error(
    error: BaseException,
    evidence: Evidence,
    state: RecordState,
    *,
    definite: bool = False,
    retry_state: int | None = None,
    requests: tuple[str, ...] = (),
    is_decline: bool = False,
) -> ApplicationError:
    """Build the activity failure for a classified error, keeping the provider's message."""
    category = ApplicationErrorCategory.UNSPECIFIED
    if isinstance(error, ApplicationError):
        category = error.category
    elif isinstance(error, InFlight) and evidence.try_again:  # a wait that has run out of time fails the step
        category = ApplicationErrorCategory.BENIGN
    return ApplicationError(
        truncated_message(error),
        FailedAttempt(
            state=state, definite=definite, retry_state=retry_state, requests=requests, is_decline=is_decline
        ),
        category=category,
        type=get_tool_error_type(error),
        non_retryable=not evidence.try_again,
        next_retry_delay=None if evidence.retry_after is None else timedelta(seconds=evidence.retry_after),
    )


def get_tool_error_type(error: BaseException) -> str:
    """Return the failure type that callers and retry policies see: `ApplicationError.type` or the class name."""
    declared_type = error.type if isinstance(error, ApplicationError) else None
    if declared_type and declared_type not in _RESERVED_FAILURE_TYPES:
        return declared_type
    return type(error).__name__


def compute_poll_delay(wait: float) -> float:
    """Return the seconds until the next attempt, during a wait of `wait` seconds.

    The next attempt normally starts before the wait ends, because the earlier attempt may report or take effect sooner.
    The interval grows with the attempt number, so that a long wait needs few attempts.
    """
    backoff = min(wait / 60, activity.info().attempt if activity.in_activity() else wait)
    return min(wait + _RETRY_MARGIN_SECONDS, max(TIMINGS.in_flight_poll_seconds, backoff))


def attempt_in_flight_error(wait: float, message: str | None = None) -> ApplicationError:
    """Build the failure that waits for an earlier attempt. With a `message`, it also reports a problem."""
    if message is None:
        return planned_wait_error(wait, f"{IN_FLIGHT_WAIT_PREFIX}{wait:.1f} s, so this one waits")
    return _build_wait_error(wait, message, ApplicationErrorCategory.UNSPECIFIED)


def planned_wait_error(wait: float, message: str) -> ApplicationError:
    """Build the failure of an attempt that only waits, which the SDK neither logs as a warning nor counts as failed."""
    return _build_wait_error(wait, message, ApplicationErrorCategory.BENIGN)


def _build_wait_error(wait: float, message: str, category: ApplicationErrorCategory) -> ApplicationError:
    return ApplicationError(
        message,
        FailedAttempt(state=None),
        type="InFlight",
        category=category,
        next_retry_delay=timedelta(seconds=compute_poll_delay(wait)),
    )


def call_not_ended_error(call: str, wait: float) -> ApplicationError:
    """Build the failure that waits for a remote call, which Rescind cannot stop."""
    return ApplicationError(
        f"{call} may still take effect for up to {wait:.0f} s, so it is not undone yet",
        FailedAttempt(state=None),
        type=CALL_NOT_ENDED_FAILURE_TYPE,
        next_retry_delay=timedelta(seconds=compute_poll_delay(wait)),
    )


def overloaded_error(cause: str, remedy: str) -> ApplicationError:
    """Build the failure for a worker without a free thread or connection. It does not count as an attempt."""
    return ApplicationError(
        f"{cause}; the tool was not called and will be retried. {remedy}",
        FailedAttempt(state=None),
        type="Overloaded",
        next_retry_delay=timedelta(seconds=random.uniform(0.5, 1.5)),  # noqa: S311  (jitter)
    )


def permanent_error(message: str, state: RecordState | None = None, *, type: str) -> ApplicationError:  # noqa: A002
    """Build a non-retryable failure. `type` is the failure type, as in `ApplicationError`."""
    return ApplicationError(message, FailedAttempt(state=state), type=type, non_retryable=True)


def ledger_rejection_error(refused: LedgerRefusal, step: str) -> ApplicationError:
    """Build the failure for an attempt that the ledger rejected. Nothing was sent to the provider."""
    state = refused.state if isinstance(refused.state, RecordState) else None
    state_name = refused.state.value.replace("_", " ")
    cause = f"{refused.hold.who} has held it" if refused.hold else refused.why.sentence
    message = f"{step}{NOT_STARTED_MARK}{cause} (state: {state_name})"
    if refused.why is Refusal.NOT_FITTING:  # an operator's decision keeps the undo from starting
        state = RecordState.STUCK
        if refused.is_held_by_pivot:
            reason = "held back while the saga's pivot may have an effect"
        elif refused.hold:
            reason = refused.hold.text
        else:
            reason = "waived, or waits for an operator's decision"
        message = f"{step} was not undone: it is {reason}"
    return permanent_error(message, state, type=_FAILURE_TYPE_BY_REFUSAL.get(refused.why, "RefusedByLedger"))


def seal_rejected_error(refused: LedgerRefusal, problem: str = "the saga was not sealed") -> ApplicationError:
    """Build the failure for a seal, or for its checks before a pivot, that the ledger rejected."""
    message = f"{problem}: {refused.why.sentence}"
    return permanent_error(message, type=_FAILURE_TYPE_BY_REFUSAL.get(refused.why, "SealRefused"))


def taken_over_error(error: TakenOver | IllegalTransition) -> ApplicationError:
    """Build the failure for a saga that another workflow has claimed or finished."""
    return permanent_error(str(error), type=TAKEN_OVER_FAILURE_TYPE)


@contextmanager
def fail_on_takeover(*also: type[IllegalTransition]) -> Generator[None]:
    """Raise a non-retryable failure if the ledger reports that this run no longer owns the saga."""
    errors: tuple[type[TakenOver | IllegalTransition], ...] = (TakenOver, *also)
    try:
        yield
    except errors as error:
        raise taken_over_error(error) from error


def contract_broken_error(message: str, *, state: RecordState | None) -> ApplicationError:
    """Build the failure for a request or result that does not match the tool's models."""
    return permanent_error(message, state, type="ContractBroken")


def result_too_large_error(tool: str) -> ApplicationError:
    """Build the failure for an applied step whose result exceeds Temporal's payload limit."""
    message = f"{tool} took effect, but its result exceeds Rescind's limit of 1.5 MB, so it will be undone"
    return permanent_error(message, RecordState.APPLIED, type="ResultTooLarge")


def read_only_result_too_large_error(tool: str) -> ApplicationError:
    """Build the failure for a read-only result that exceeds Temporal's payload limit."""
    return permanent_error(
        f"the result of {tool} exceeds Rescind's limit of 1.5 MB; nothing was changed. "
        "Read less data or return a reference",
        RecordState.ABSENT,
        type="ResultTooLarge",
    )
