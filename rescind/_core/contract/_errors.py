"""Public exceptions and error-message helpers. Failure types are stored in histories and must not change.

docs/errors.md lists the failure types that an application may need to handle. Histories and logs show further types,
which Rescind handles itself: `RescindBlocked`, `WaitingForSaga`, `StepNeedsApproval`, `CallTimedOut`, `InFlight`,
`EffectRemains` and `LookupFailed`. An overloaded worker also raises `Overloaded` and `TooLate`.

An error's chain of causes can also include these types:

- `ContractBroken`: a value is invalid, such as an argument that cannot be decoded.
- `NotCommitted`: the block ended without `saga.commit()` or `saga.rollback()`.
- `RolledBack`: the workflow called `saga.rollback()`.
- `Stuck`: an undo needs an operator.
- `NotTaken`: Rescind did not accept an operator's decision, such as an approval. The message says why.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import islice

from pydantic import ValidationError
from pydantic_core import to_json
from temporalio.exceptions import (
    ActivityError,
    ApplicationError,
    ChildWorkflowError,
    FailureError,
    TemporalError,
)

from rescind._core.contract._redaction import (
    cut_outside_credentials,
    mask_quoted_passwords,
    redact_message,
    redact_worker_secrets,
)
from rescind._core.contract._sensitive import mask_text
from rescind._core.contract._sentences import TRUNCATED_MESSAGE
from rescind.evidence._exception_utils import error_message, iter_causes
from rescind.evidence._unmasked_errors import keep_for_classifiers, list_linked_errors, read_message_state

TAKEN_OVER_FAILURE_TYPE = "SagaTakenOver"

_WRAPPER_FAILURE_TYPES = frozenset(
    {"StepFailed", "RollbackIncomplete", "SagaTakenOver", "SagaUndone", "UndoIncomplete"}
)

_MAX_MESSAGE_CHARS = 4_000
_MAX_TRUNCATION_NOTE_CHARS = 60  # leaves room for the note, so that a message is not truncated twice
_MAX_MASKED_CHARS = 20_000  # more than is shown, because masking shortens a text
_MAX_CHAIN_MESSAGE_BYTES = 1_000_000  # with the details, a failure stays below Temporal's 2 MB
_MAX_DETAILS_BYTES = 500_000
_MAX_CAUSE_DEPTH = 50


class RescindError(Exception):
    """Base class of the errors raised outside workflows."""


class ToolRefused(RescindError, TypeError):
    """A tool declaration is invalid. Nothing was registered and no worker was started."""

    def __init__(self, tool: str, problems: list[str]) -> None:
        listed = "\n".join(f"  - {problem}" for problem in problems)
        super().__init__(f"the tool {tool!r} breaks the contract:\n{listed}")
        self.tool = tool
        self.problems = problems


class SagaRefused(ApplicationError):
    """A saga or step was rejected before anything was scheduled for it. Not retryable."""

    def __init__(self, message: str) -> None:
        super().__init__(message, type="SagaRefused", non_retryable=True)


class AlreadyCommitted(SagaRefused):
    """A saga was not repeated, because an earlier one has committed its work, and none of that was undone.

    Any other `SagaRefused` does not prove that the work is done. Outside the workflow, the failure's type is that of
    the base class.
    """


class StepFailed(ApplicationError):
    """A step failed. The cause chain ends in the provider's error.

    A workflow may catch this error and continue. Any effect of the failed step is undone before the next step or the
    commit. If that undo fails, or the step's outcome is unknown, the saga cannot be committed.

    A child saga that was terminated could not undo its own steps, so `absent` is False, and the parent's rollback
    undoes them.

    Attributes:
        step: The step name.
        absent: True if no attempt of the step had an effect.
    """

    def __init__(self, message: str, *, step: str, absent: bool) -> None:
        super().__init__(message, type="StepFailed", non_retryable=True)
        self.step = step
        self.absent = absent


class RollbackIncomplete(ApplicationError):
    """A rollback to a savepoint, or `saga.undo`, left effects that are, or may be, still applied.

    Further steps and the commit are rejected. The remaining steps are undone when the saga block exits.

    Attributes:
        steps: The steps that could not be undone.
    """

    def __init__(self, left: Mapping[str, str]) -> None:
        listed = "; ".join(f"{step} {why}" for step, why in left.items())
        super().__init__(
            f"the partial rollback is incomplete: {listed}. The saga cannot continue. An operator must resolve "
            "these steps; the others are undone when the saga block exits",
            type="RollbackIncomplete",
            non_retryable=True,
        )
        self.steps = tuple(left)


class SagaTakenOver(ApplicationError):
    """Another run, an undo workflow or the sweeper now owns the saga, so this run must stop."""

    def __init__(self, why: str) -> None:
        super().__init__(
            f"this run no longer owns the saga: {why}. This run stops, and `rescind show` has the outcome. To repeat "
            "the work, start a new workflow",
            type=TAKEN_OVER_FAILURE_TYPE,
            non_retryable=True,
        )


class SagaUndone(ApplicationError):
    """The saga failed and all its steps were undone. `details[0]` is the `SagaReport`."""

    def __init__(self, message: str, report: object, *, non_retryable: bool = True) -> None:
        super().__init__(message, report, type="SagaUndone", non_retryable=non_retryable)


class UndoIncomplete(ApplicationError):
    """The saga failed and some effects are, or may be, still applied. `details[0]` is the `SagaReport`."""

    def __init__(self, message: str, report: object) -> None:
        super().__init__(message, report, type="UndoIncomplete", non_retryable=True)


def get_failure_type(error: BaseException) -> str | None:
    """Return the type of an `ApplicationError`, also inside an `ActivityError`; otherwise None."""
    cause = error.cause if isinstance(error, ActivityError) else error
    return cause.type if isinstance(cause, ApplicationError) else None


def raise_if_taken_over(error: BaseException) -> None:
    """Raise `SagaTakenOver` if an activity or child workflow failed because the saga has a new owner."""
    failure = error.cause if isinstance(error, ChildWorkflowError) else error
    if failure is not None and get_failure_type(failure) == TAKEN_OVER_FAILURE_TYPE:
        raise SagaTakenOver(get_cause_message(error)) from error


def get_cause_message(error: BaseException) -> str:
    """Return the message of the first cause that is not a Temporal or saga wrapper.

    Deeper causes are ignored: a tool's `bucket 'a' does not exist` is more useful than its client library's `404`.
    """
    for cause in iter_causes(error):
        error = cause
        if not _is_wrapper_error(cause):
            break
    message = error.message if isinstance(error, FailureError) else error_message(error)
    return truncate_and_escape(message) or type(error).__name__


def _is_wrapper_error(error: BaseException) -> bool:
    if isinstance(error, ApplicationError):
        return error.type in _WRAPPER_FAILURE_TYPES
    return isinstance(error, TemporalError)


def mask_message(message: str) -> str:
    """Mask the sensitive values that the current activity has seen, and the worker's own secrets."""
    return redact_message(mask_text(message))


def _mask_and_escape(message: str) -> str:
    """Mask a message, and escape lone surrogates so that it can be serialized."""
    return mask_message(message).encode(errors="backslashreplace").decode()


def truncate_and_escape(message: str) -> str:
    """Return the masked beginning of a message, with lone surrogates escaped so that it can be serialized and stored.

    Every copy of a message that is shortened for a report, an alert, a log or the ledger is made here. Known values are
    replaced before the cut, which could split them. The search for the credentials of URLs is slower, and follows it.
    """
    message = redact_worker_secrets(mask_text(message))
    start = cut_outside_credentials(message, _MAX_MASKED_CHARS)
    unread = len(message) - len(start)
    start = mask_quoted_passwords(start)
    excess = max(0, len(start) - _MAX_MESSAGE_CHARS) + unread
    if unread or excess > _MAX_TRUNCATION_NOTE_CHARS:
        start = TRUNCATED_MESSAGE.format(start=start[:_MAX_MESSAGE_CHARS], count=excess)
    return start.encode(errors="backslashreplace").decode()


def mask_log_text(text: str) -> str:
    """Mask a text of a step's log record. Like an error's message, it is cut only if it is too large for a failure."""
    return truncate_and_escape(text) if len(text) > _MAX_CHAIN_MESSAGE_BYTES else mask_message(text)


def mask_error_messages(error: BaseException) -> None:
    """Mask and escape the messages of an error and its causes in place. Classifiers still see the originals."""
    for linked in list_linked_errors(error):
        original = read_message_state(linked)
        if _replace_message(linked, _mask_and_escape):
            keep_for_classifiers(linked, original)


def truncate_oversized_messages(error: BaseException) -> None:
    """Cut the messages of an error and its causes in place, if they do not fit into one failure together.

    Types and details stay, because a workflow may act on them. A failure that came from Temporal is left as it is,
    because the SDK would send its original form.
    """
    chain = list_linked_errors(error)
    if _are_messages_too_large(chain):
        for linked in chain:
            if not (isinstance(linked, FailureError) and linked.failure):
                _replace_message(linked, truncate_and_escape)


def _replace_message(error: BaseException, convert: Callable[[str], str]) -> bool:
    """Convert an error's message in place, and return whether it has changed."""
    args = tuple(convert(arg) if isinstance(arg, str) else arg for arg in error.args)
    if args == error.args:
        return False
    if isinstance(error, FailureError):  # Temporal sends its `message`, which has no setter
        FailureError.__init__(error, convert(error.message), exc_args=args)
    else:
        BaseException.__init__(error, *args)  # also works for a frozen dataclass
    return True


def _are_messages_too_large(errors: Iterable[BaseException]) -> bool:
    size = sum(len(error_message(error).encode(errors="backslashreplace")) for error in errors)
    return size > _MAX_CHAIN_MESSAGE_BYTES


def truncate_text(text: str, limit: int) -> str:
    """Truncate text to `limit` characters, ending in an ellipsis. Approval digests depend on this format."""
    return text if len(text) <= limit else f"{text[: limit - 1]}…"


def format_validation_errors(error: ValidationError, root: str) -> list[str]:
    """Format each Pydantic error as `path: message`. `root` names the value as a whole."""
    return [f"{'.'.join(map(str, detail['loc'])) or root}: {detail['msg']}" for detail in error.errors()]


def error_if_serializable(error: BaseException) -> BaseException | None:
    """Return the error for use as a failure's cause, or None if Temporal must not or cannot serialize it.

    Its chain of causes is ended in place before the first link that is too large or cannot be masked, so the errors
    above that link keep their types and details. Call this only after the error was classified.
    """
    truncate_oversized_messages(error)
    kept = list[BaseException]()
    for link in islice(iter_causes(error), _MAX_CAUSE_DEPTH):
        if _are_messages_too_large([*kept, link]) or not _is_deliverable(link):
            break
        kept.append(link)
    if kept and (kept[-1].__cause__ is not None or _has_secret_in_context(kept[-1])):
        # This also works for a frozen dataclass, and suppresses the context too.
        object.__setattr__(kept[-1], "__cause__", None)
    return error if kept else None


def _is_deliverable(error: BaseException) -> bool:
    message = error_message(error)
    return _mask_and_escape(message) == message and _has_serializable_details(error)


def _has_secret_in_context(error: BaseException) -> bool:
    """Temporal continues a chain of causes with the exception that was being handled, unless that is suppressed."""
    for _ in range(_MAX_CAUSE_DEPTH):
        linked = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
        if linked is None:
            break
        if redact_message(error_message(linked)) != error_message(linked):
            return True
        error = linked
    return False


def _has_serializable_details(error: BaseException) -> bool:
    details = error.details if isinstance(error, ApplicationError) else ()
    try:
        return not details or len(to_json(details, fallback=repr)) <= _MAX_DETAILS_BYTES
    except ValueError:
        return False
