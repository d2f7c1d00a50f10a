"""Evidence, the exceptions by which a tool states it itself, and how an error is weighed."""

import logging
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import TypeAlias

from temporalio.exceptions import ApplicationError

from rescind.evidence._exception_utils import leaves, said

_LOG = logging.getLogger(__name__)


class AttemptOutcome(StrEnum):
    """What one forward attempt proves about itself, and about no other attempt.

    `unmade` is one that came too late to make its call, by our own doing; it counts for no try.
    """

    APPLIED = "applied"
    UNKNOWN = "unknown"
    NOTHING = "nothing"
    REFUSED = "refused"
    UNMADE = "unmade"


@dataclass(frozen=True, slots=True)
class Evidence:
    """What an error shows about the one attempt that raised it.

    Attributes:
        nothing_happened: True when the attempt is proven to have had no effect. False means
            unknown; no error ever proves that the effect took place.
        try_again: Whether another attempt makes sense.
        retry_after: Seconds that the provider asked to wait, if it did.
    """

    nothing_happened: bool
    try_again: bool
    retry_after: float | None = None

    @property
    def outcome(self) -> AttemptOutcome:
        """The outcome that the ledger is told."""
        if not self.nothing_happened:
            return AttemptOutcome.UNKNOWN
        return AttemptOutcome.NOTHING if self.try_again else AttemptOutcome.REFUSED

    def after(self, seconds: float | None) -> "Evidence":
        """The same evidence with the wait that the provider asked for."""
        return replace(self, retry_after=seconds)


REFUSED = Evidence(nothing_happened=True, try_again=False)


NOTHING = Evidence(nothing_happened=True, try_again=True)


UNKNOWN = Evidence(nothing_happened=False, try_again=True)


Proves: TypeAlias = Callable[[BaseException], Evidence | None]
"""Weighs an error of one client library; None when it does not know it."""


class StatedEvidence(Exception):
    """An error by which a tool itself says what it proves."""

    evidence = UNKNOWN


class Refused(StatedEvidence):
    """Nothing happened, and trying again is of no use.

    Raised by a compensation it means the same: the effect is stuck at once, with these words, and a person decides.
    """

    evidence = REFUSED


class NothingHappened(StatedEvidence):
    """Raised by a forward activity: nothing happened, and another attempt may succeed.

    Args:
        message: What happened.
        retry_after: Seconds to wait before the next attempt, where the provider said so.
    """

    def __init__(self, message: str, *, retry_after: float | None = None) -> None:
        super().__init__(message)
        self.evidence = NOTHING.after(retry_after)


class Unproven(StatedEvidence):
    """The effect may have taken place, and a new attempt is of no use.

    Raised by a compensation it says so of the undo: that is not tried again by itself, and a person decides.
    """

    evidence = Evidence(nothing_happened=False, try_again=False)


class Conflict(StatedEvidence):
    """The world is not as it has to be: undoing would destroy, or doing would claim, someone else's work.

    Raised by a compensation the effect becomes stuck at once, and a person decides. Raised by a
    forward activity it is a refusal.
    """

    evidence = REFUSED


def weigh(error: BaseException, proves: Proves | None) -> Evidence:
    """Weigh an error of an attempt: what the tool states, else what its client's errors prove, else unknown.

    Temporal's `ApplicationError` proves nothing of the effect, and says by itself whether and when to try again. A
    group proves nothing either, since beside the calls that have failed there may be one that has acted.
    """
    if isinstance(error, StatedEvidence):
        return error.evidence
    inner = list(leaves(error))
    if inner != [error]:
        each = [weigh(one, proves) for one in inner]
        waits = [one.retry_after for one in each if one.retry_after is not None]
        return Evidence(
            nothing_happened=False,
            try_again=all(one.try_again for one in each),
            retry_after=max(waits, default=None),
        )
    known = _known(error, proves) if proves else None
    if known is None and isinstance(error, ApplicationError):
        wait = error.next_retry_delay
        return Evidence(
            nothing_happened=False,
            try_again=not error.non_retryable,
            retry_after=None if wait is None else wait.total_seconds(),
        )
    return known or UNKNOWN


def _known(error: BaseException, proves: Proves) -> Evidence | None:
    """What a tool's own function says of an error; where that fails, the attempt has to report all the same."""
    try:
        return proves(error)
    except Exception:  # noqa: BLE001  (a mistake in it may raise anything)
        _LOG.exception("`proves` failed, so that nobody knows what this error proves: %s", said(error))
        return None


@contextmanager
def before_writing(proves: Proves) -> Generator[None, None, None]:
    """While a forward activity only reads, no failure of it can have changed anything.

    Args:
        proves: What the client's errors prove, as in `Tool(proves=...)`.

    Raises:
        NothingHappened: Reading failed, with an error that by itself proves nothing.
    """
    try:
        yield
    except Exception as error:
        evidence = weigh(error, proves)
        if evidence.nothing_happened:
            raise
        raise NothingHappened(
            f"{said(error) or type(error).__name__}. Nothing was written", retry_after=evidence.retry_after
        ) from error
