"""Error classification, and the exceptions that let a tool classify its own failures."""

import logging
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import TypeAlias

from temporalio.exceptions import ApplicationError

from rescind.evidence._exception_utils import error_message, is_stand_in, iter_leaf_errors, iter_wrapped
from rescind.evidence._unmasked_errors import unmask

_LOG = logging.getLogger(__name__)


class AttemptOutcome(StrEnum):
    """The outcome of a single forward attempt.

    `unmade` means that Rescind started the attempt too late to call the tool. It does not count as an attempt.
    """

    APPLIED = "applied"
    UNKNOWN = "unknown"
    NOTHING = "nothing"
    REFUSED = "refused"
    UNMADE = "unmade"


@dataclass(frozen=True, slots=True)
class Evidence:
    """The classification of an error. It applies only to the attempt that raised the error.

    Attributes:
        nothing_happened: True if the attempt certainly had no effect. False means that the outcome is unknown; an error
            never proves that the effect was applied.
        try_again: Whether the error is retryable.
        retry_after: Retry delay requested by the provider, in seconds.
    """

    nothing_happened: bool
    try_again: bool
    retry_after: float | None = None
    _follows_request: bool = field(default=False, compare=False, repr=False, kw_only=True)

    @property
    def outcome(self) -> AttemptOutcome:
        """The outcome to record in the ledger."""
        if not self.nothing_happened:
            return AttemptOutcome.UNKNOWN
        return AttemptOutcome.NOTHING if self.try_again else AttemptOutcome.REFUSED

    def after(self, seconds: float | None) -> Evidence:
        """Return a copy with `retry_after` set to `seconds`."""
        return replace(self, retry_after=seconds)


class MockEvidence(Evidence):
    """The classification of a mock's error. It also covers an interrupted call, because a mock has no provider."""


REFUSED = Evidence(nothing_happened=True, try_again=False)
"""The attempt had no effect and must not be retried."""

NOTHING = Evidence(nothing_happened=True, try_again=True)
"""The attempt had no effect and can be retried."""

UNKNOWN = Evidence(nothing_happened=False, try_again=True)
"""The attempt may have taken effect, and the error is retryable."""

Proves: TypeAlias = Callable[[BaseException], Evidence | None]
"""A function that classifies the errors of a client library. It returns None for unrecognized errors."""


def cover_whole_call(evidence: Evidence | None, *, is_first_request: bool) -> Evidence | None:
    """Extend the evidence about one request to a client's call, in which an earlier request may have taken effect."""
    if evidence is None or is_first_request:
        return evidence
    return replace(UNKNOWN.after(evidence.retry_after), _follows_request=True)


def follows_request(evidence: Evidence | None) -> bool:
    """Return whether a classifier has seen that its error follows another request of the same call."""
    return evidence is not None and evidence._follows_request  # pyright: ignore[reportPrivateUsage]  # noqa: SLF001  (the same module)


class StatedEvidence(Exception):
    """Base class of exceptions that carry their own classification."""

    evidence = UNKNOWN


class Refused(StatedEvidence):
    """The attempt had no effect and must not be retried.

    If a compensation raises this error, the step immediately becomes stuck and the operator sees the message, unless
    the lookup finds no effect. A compensation that has done part of its work must raise `Unproven` instead.
    """

    evidence = REFUSED


class NothingHappened(StatedEvidence):
    """The forward attempt had no effect and can be retried.

    Args:
        message: Description of the failure.
        retry_after: Retry delay requested by the provider, in seconds.
    """

    def __init__(self, message: str, *, retry_after: float | None = None) -> None:
        super().__init__(message)
        self.evidence = NOTHING.after(retry_after)


class Unproven(StatedEvidence):
    """The outcome of the attempt is unknown, and it must not be retried.

    If a compensation raises this error, the undo is not retried automatically and an operator must resolve the step.
    """

    evidence = Evidence(nothing_happened=False, try_again=False)


class Conflict(StatedEvidence):
    """External state has changed, so continuing would destroy or claim another party's work.

    If a compensation raises this error, the step immediately becomes stuck and an operator must resolve it. In a
    forward activity it is equivalent to `Refused`.
    """

    evidence = REFUSED


def classify_error(error: BaseException, proves: Proves | None) -> Evidence:
    """Classify an error by its own evidence, then by `proves`. The default is `UNKNOWN`.

    An unrecognized `ApplicationError` has an unknown outcome and keeps its retry settings. An exception group always
    has an unknown outcome, because a concurrent call may have succeeded. If `proves` does not recognize an error of
    SQLAlchemy or Django, it is given the database driver's error inside.
    """
    if isinstance(error, StatedEvidence):
        return error.evidence
    members = list(iter_leaf_errors(error))
    if members != [error]:
        classifications = [classify_error(member, proves) for member in members]
        waits = [member.retry_after for member in classifications if member.retry_after is not None]
        try_again = all(member.try_again for member in classifications)
        return Evidence(nothing_happened=False, try_again=try_again, retry_after=max(waits, default=None))
    evidence = run_classifier(error, proves) if proves else None
    # A classifier takes Rescind's own timeout for the client's OSError, so it decides only about the retry.
    if evidence and is_stand_in(error) and not isinstance(evidence, MockEvidence):
        return replace(evidence, nothing_happened=False)
    if evidence is None and isinstance(error, ApplicationError):
        wait = error.next_retry_delay
        retry_after = None if wait is None else wait.total_seconds()
        return Evidence(nothing_happened=False, try_again=not error.non_retryable, retry_after=retry_after)
    return evidence or UNKNOWN


def run_classifier(error: BaseException, proves: Proves) -> Evidence | None:
    """Call the tool's classifier, logging its exceptions so that the attempt can still report an outcome."""
    try:
        with unmask(error):
            return next(filter(None, map(proves, iter_wrapped(error))), None)
    except Exception:  # noqa: BLE001  (user code may raise anything)
        _LOG.exception(
            "the tool's classifier function raised an exception; treating the outcome of this error as unknown: %s",
            error_message(error),
        )
        return None


@contextmanager
def before_writing(proves: Proves) -> Generator[None]:
    """Mark a block of a forward activity as read-only, so that its errors count as having had no effect.

    Args:
        proves: The client library's error classifier, as in `Tool(proves=...)`.

    Raises:
        NothingHappened: The block raised an error whose outcome would otherwise be unknown.
    """
    try:
        yield
    except Exception as error:
        evidence = classify_error(error, proves)
        if evidence.nothing_happened:
            raise
        message = f"{error_message(error) or type(error).__name__}. Nothing was written"
        raise NothingHappened(message, retry_after=evidence.retry_after) from error
