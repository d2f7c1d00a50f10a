"""Notices a compensation that keeps failing, so that the check can name its error and need not wait for every run."""

from __future__ import annotations

import time
from collections.abc import Iterable
from dataclasses import dataclass

from temporalio.exceptions import ApplicationError

from rescind._core.protocol._payloads import EFFECT_REMAINS_FAILURE_TYPE, FailedAttempt
from rescind._core.protocol._states import RecordState
from rescind._core.worker._undo_errors import UNCONFIRMED_UNDO_PREFIX
from rescind.testing import _advice
from rescind.testing.saga._names import INJECTED_PREFIX, UNDO_PREFIX


@dataclass(slots=True)
class UndoError:
    """The retried error of a compensation.

    Attributes:
        message: The latest such error.
        since: The monotonic time of the first.
        is_retried: False once the step has been left to an operator.
    """

    message: str
    since: float
    is_retried: bool = True


class UndoHistory:
    """How one run's compensations have ended, by their display names.

    Attributes:
        errors: Those that were retried after an error, or because the lookup did not confirm them, and never succeeded.
        succeeded: Those that succeeded.
    """

    def __init__(self) -> None:
        self.errors = dict[str, UndoError]()
        self.succeeded = set[str]()

    def note_success(self, undo: str) -> None:
        """Record an attempt that succeeded."""
        self.errors.pop(undo, None)
        self.succeeded.add(undo)

    def note_failure(self, undo: str, error: Exception) -> None:
        """Record an attempt that failed. One that only waited, or failed by injection, says nothing about the undo."""
        if not isinstance(error, ApplicationError):
            return
        known = self.errors.get(undo)
        if known and error.non_retryable:
            known.is_retried = False
        elif _is_own_failure(error):
            self.errors[undo] = UndoError(error.message, known.since if known else time.monotonic())

    def explain(self) -> str:
        """Quote the error of each compensation that is still being retried."""
        return ". ".join(_explain(undo, error) for undo, error in self.errors.items() if error.is_retried)


def _is_own_failure(error: ApplicationError) -> bool:
    if error.non_retryable or INJECTED_PREFIX in error.message:
        return False
    if error.type == EFFECT_REMAINS_FAILURE_TYPE:
        return error.message.startswith(UNCONFIRMED_UNDO_PREFIX)
    attempt = next(iter(error.details), None)
    return isinstance(attempt, FailedAttempt) and attempt.state is RecordState.UNDOING


def _explain(undo: str, error: UndoError) -> str:
    is_unconfirmed = error.message.startswith(UNCONFIRMED_UNDO_PREFIX)
    return _advice.explain_broken_undo(
        undo.removeprefix(UNDO_PREFIX), error.message, is_unconfirmed=is_unconfirmed
    )


def find_broken_undos(histories: Iterable[UndoHistory]) -> dict[str, str]:
    """Return the advice for each compensation that was retried in vain, and has succeeded in no run."""
    histories = list(histories)
    succeeded = {undo for history in histories for undo in history.succeeded}
    return {
        undo: _explain(undo, error)
        for history in histories
        for undo, error in history.errors.items()
        if undo not in succeeded
    }


def has_outlasted_patience(history: UndoHistory, broken: Iterable[str], seconds: float) -> bool:
    """Return whether one of these compensations has been retried in this run for that long."""
    errors = filter(None, map(history.errors.get, broken))
    return any(error.is_retried and time.monotonic() > error.since + seconds for error in errors)
