"""Notices a compensation that keeps failing, so that the check can name its error and need not wait for every run."""

import time
from collections.abc import Iterable

from temporalio.exceptions import ApplicationError

from rescind._core.contract._models import Grade, Restoration
from rescind._core.protocol._payloads import EFFECT_REMAINS_FAILURE_TYPE, FailedAttempt
from rescind._core.protocol._states import RecordState
from rescind._core.worker.undo._undo_errors import UNCONFIRMED_UNDO_PREFIX
from rescind.testing import _advice
from rescind.testing.saga._names import INJECTED_PREFIX, UNDO_PREFIX


class UndoHistory:
    """How one run's compensations have ended, by their display names.

    Attributes:
        errors: The latest error of each that was retried and has not succeeded. An unconfirmed undo counts as an error.
        seconds: For each of those that was then left to an operator, the time since its first attempt began.
        succeeded: Those that have undone an effect.
        effective: Those during which the external state has changed, among the steps that have changed it too.
        unreverted: The steps that have made a change which no undo has reverted.
    """

    def __init__(self) -> None:
        self.errors = dict[str, str]()
        self.seconds = dict[str, float]()
        self.succeeded = set[str]()
        self.effective = set[str]()
        self.unreverted = set[str]()
        self._started = dict[str, float]()
        self._is_closed = False

    def close(self) -> None:
        """Ignore later attempts. Once the test has reset its fake, a reconciliation takes the step for undone."""
        self._is_closed = True

    def note_success(self, undo: str, restoration: object) -> None:
        """Record an attempt that succeeded. One that had nothing to undo does not show that the compensation works."""
        if self._is_closed:
            return
        self.errors.pop(undo, None)
        if not (isinstance(restoration, Restoration) and restoration.grade is Grade.NOTHING):
            self.succeeded.add(undo)

    def note_failure(self, undo: str, error: Exception, started: float) -> None:
        """Record an attempt that began at a monotonic time and failed. A mere wait or an injected error is ignored."""
        started = self._started.setdefault(undo, started)
        if self._is_closed or not isinstance(error, ApplicationError):
            return
        if error.non_retryable and undo in self.errors:
            self.seconds[undo] = time.monotonic() - started
        elif _is_own_failure(error):
            self.errors[undo] = error.message

    def explain(self) -> str:
        """Quote the error of each compensation that was retried in vain."""
        return ". ".join(map(self.explain_undo, self.errors))

    def explain_undo(self, undo: str) -> str:
        """Quote the error of one of those. If its lookup did not confirm it, the state shows which is wrong."""
        error = self.errors[undo]
        step = undo.removeprefix(UNDO_PREFIX)
        if not error.startswith(UNCONFIRMED_UNDO_PREFIX):
            return _advice.explain_broken_undo(step, error)
        if step in self.effective and undo not in self.effective:
            return _advice.explain_idle_undo(step)
        if step in self.unreverted:
            return _advice.explain_partial_undo(step)
        return _advice.explain_unconfirmed_undo(step, error)


def _is_own_failure(error: ApplicationError) -> bool:
    if error.non_retryable or INJECTED_PREFIX in error.message:
        return False
    if error.type == EFFECT_REMAINS_FAILURE_TYPE:
        return error.message.startswith(UNCONFIRMED_UNDO_PREFIX)
    attempt = next(iter(error.details), None)
    return isinstance(attempt, FailedAttempt) and attempt.state is RecordState.UNDOING


def find_broken_undos(histories: Iterable[UndoHistory]) -> dict[str, str]:
    """Return the advice for each compensation that was retried in vain, and has succeeded in no run."""
    histories = list(histories)
    succeeded = {undo for history in histories for undo in history.succeeded}
    return {
        undo: history.explain_undo(undo)
        for history in histories
        for undo in history.errors
        if undo not in succeeded
    }
