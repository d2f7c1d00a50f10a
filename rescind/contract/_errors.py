"""Every error that Rescind raises to people, each with what happened, how the world is, and what to do."""

from __future__ import annotations

from collections.abc import Mapping

from pydantic_core import to_json
from temporalio.exceptions import ActivityError, ApplicationError, FailureError, TemporalError

from rescind.evidence._exception_utils import causes, said


class RescindError(Exception):
    """The root of the errors that are raised outside a workflow."""


class ToolRefused(RescindError, TypeError):
    """A tool's declaration breaks the contract. Nothing was registered and no worker was started."""

    def __init__(self, tool: str, problems: list[str]) -> None:
        listed = "\n".join(f"  - {problem}" for problem in problems)
        super().__init__(f"the tool {tool!r} breaks the contract:\n{listed}")
        self.tool = tool
        self.problems = problems


class SagaRefused(ApplicationError):
    """A saga, or one step of it, was refused before anything was done for it.

    It is never retried: the same code would be refused again.
    """

    def __init__(self, message: str) -> None:
        super().__init__(message, type="SagaRefused", non_retryable=True)


class StepFailed(ApplicationError):
    """A step did not succeed. Its cause chain ends in the provider's own words.

    A workflow may catch it and go on. What the step has done all the same is undone before the next step and before the
    commit. Where that can't be done, or nobody can tell whether it did anything, the saga can't be committed.

    Attributes:
        step: The step's name.
        absent: True when every attempt of the step is proven to have done nothing.
    """

    def __init__(self, message: str, *, step: str, absent: bool) -> None:
        super().__init__(message, type="StepFailed", non_retryable=True)
        self.step = step
        self.absent = absent


class RollbackIncomplete(ApplicationError):
    """A savepoint was not reached: something of its part stands, or may stand, so the saga can't go on.

    Every further step and the commit are refused; when it leaves the saga's block, the rest is undone.

    Attributes:
        steps: The steps that stand or may stand.
    """

    def __init__(self, left: Mapping[str, str]) -> None:
        listed = "; ".join(f"{step} {why}" for step, why in left.items())
        super().__init__(
            f"the savepoint was not reached: {listed}. The saga can't go on; a person is needed for that, and the "
            "rest is undone when the saga's block is left",
            type="RollbackIncomplete",
            non_retryable=True,
        )
        self.steps = tuple(left)


class SagaTakenOver(ApplicationError):
    """Another run, an undo or the sweeper works on this saga now; this run must not go on."""

    def __init__(self, why: str) -> None:
        super().__init__(
            f"this saga is not this run's any more: {why}. Nothing more is done by this run; what the saga "
            "did is undone by its new owner. To do the work again, start a new workflow",
            type="SagaTakenOver",
            non_retryable=True,
        )


class SagaUndone(ApplicationError):
    """The saga failed and every step of it was undone. `details[0]` is its `SagaReport`."""

    def __init__(self, message: str, report: object) -> None:
        super().__init__(message, report, type="SagaUndone", non_retryable=True)


class UndoIncomplete(ApplicationError):
    """The saga failed and something of it stands, or may stand. `details[0]` is its `SagaReport`."""

    def __init__(self, message: str, report: object) -> None:
        super().__init__(message, report, type="UndoIncomplete", non_retryable=True)


def type_of_failure(error: BaseException) -> str | None:
    """The type that an activity gave its failure, or None when it did not give one."""
    cause = error.cause if isinstance(error, ActivityError) else error
    return cause.type if isinstance(cause, ApplicationError) else None


_AROUND = frozenset({"StepFailed", "RollbackIncomplete", "SagaTakenOver", "SagaUndone", "UndoIncomplete"})
"""The failures, by their types, that a saga puts around that of a tool."""


def deepest(error: BaseException) -> str:
    """What went wrong, in a tool's own words: those below everything that Temporal and the saga have put around them.

    What the tool has made its error of is not asked: `there is no bucket 'a'. Name one that is there` says more than
    the client library's `404`.
    """
    for each in causes(error):
        error = each
        if not _is_around(each):
            break
    return fit(error.message if isinstance(error, FailureError) else said(error)) or type(error).__name__


def _is_around(error: BaseException) -> bool:
    if isinstance(error, ApplicationError):
        return error.type in _AROUND
    return isinstance(error, TemporalError)


_LONGEST = 4_000
"""Characters of an error's words that are passed on."""


_REMARK = 60
"""Characters that may say how many were left out; words with such a remark are not cut again."""


_DETAILS = 500_000
"""Bytes of the details of an error that is passed on as a cause."""


_DEEPEST = 50
"""Errors that were raised from one another and are passed on together."""


def fit(words: str) -> str:
    """Words as text that can be reported and kept: whole characters, and not too many of them."""
    left_out = len(words) - _LONGEST
    cut = f"{words[:_LONGEST]} ({left_out} more characters are left out)" if left_out > _REMARK else words
    return cut.encode(errors="backslashreplace").decode()


def cause_of(error: BaseException) -> BaseException | None:
    """The error as the cause of a failure, or None where Temporal can't write down what it says or carries."""
    chain = list(causes(error))
    if len(chain) > _DEEPEST or chain[-1].__cause__ is not None:  # the latter is a ring
        return None
    writable = all(fit(said(each)) == said(each) and _has_fit_details(each) for each in chain)
    return error if writable else None


def _has_fit_details(error: BaseException) -> bool:
    details = error.details if isinstance(error, ApplicationError) else ()
    try:
        return not details or len(to_json(details, fallback=repr)) <= _DETAILS
    except ValueError:
        return False
