"""The error that a saga raises after its undo, and its message.

After the undo, the block raises its original error, such as the failed call's `ActivityError`, because that is what the
caller of an `undoable` activity expects. The exceptions are:

- If any effect may remain, the block raises `UndoIncomplete`.
- It raises `SagaUndone` if it ended without an error or a commit, ran a `Tool`, or failed with `StepFailed`. So do a
  child saga, a chat, and an agent that gives up or has an `undoable_tool`.
- It also raises `SagaUndone` if it failed before its first step. But if an activity or child workflow failed, and the
  process has any `undoable` declaration, the block raises that call's error.
- A cancellation propagates only if everything was undone without residue.

A fully undone saga lets the workflow's retry policy retry, unless an approval was denied or the block raised a
non-retryable error. An error between the commit and the end of the block prevents that retry, which would either
repeat the committed steps or be refused before it reached the rest of the block. A saga with `once=True` does not
prevent the retry, because its author expects the refusal.

`SagaBlock.raise_outcome` decides whether the original error propagates. A workflow can pass a message from here to a
later step, so rewording one can change a request in a replay.
"""

import asyncio
from typing import NoReturn

from temporalio import workflow
from temporalio.exceptions import ApplicationError, is_cancelled_exception

from rescind._core.approvals._decisions import is_denied
from rescind._core.contract._errors import (
    SagaUndone,
    StepFailed,
    UndoIncomplete,
    error_if_serializable,
)
from rescind._core.contract._models import Grade
from rescind._core.contract._sentences import UNTRACKED_CALLS_LABEL
from rescind._core.protocol._formatting import format_untracked_calls
from rescind._core.protocol._keys import parse_saga_id
from rescind._core.protocol._pivot_advice import CANCELLATION_ADVICE
from rescind._core.protocol._report import Outcome, SagaReport
from rescind._core.saga._patches import Patch

_MAX_LISTED_STEPS = 10


def raise_unwind_outcome(report: SagaReport, error: BaseException, raised: BaseException | None) -> None:
    """Raise the error that ends the workflow, or return to let the original cancellation propagate.

    `error` caused the unwind. `raised` left the block: `error`, a group containing it, or None for a missing commit.
    """
    if report.outcome is Outcome.CANCELED:
        if raised is not None and is_cancelled_exception(raised):
            return
        raise asyncio.CancelledError from error
    _raise_saga_failure(report, error)


def _raise_saga_failure(report: SagaReport, error: BaseException) -> NoReturn:
    message = f"{report.failed_at} failed: {report.error}" if report.failed_at else f"{report.error}"
    if report.pivot:
        raise UndoIncomplete(
            f"{message}. The saga is past its pivot, {report.pivot}, so its steps stay. An operator must "
            "finish it, unless that call is found to have had no effect; see `rescind unresolved`"
            + (f". {CANCELLATION_ADVICE}" if is_cancelled_exception(error) else ""),
            report,
        ) from error_if_serializable(error)
    if report.outcome is Outcome.INCOMPLETE:
        raise UndoIncomplete(
            f"{message}. The undo is NOT complete; an operator must resolve: {_format_unresolved_steps(report)}. The "
            f"rest is undone{_format_residue(report)}{_format_untracked_calls(report)}",
            report,
        ) from error_if_serializable(error)
    undone = f"{_format_undone_count(report)}{_format_residue(report)}{_format_untracked_calls(report)}"
    if report.outcome is Outcome.LEFT:
        message = (
            f"{message}. The undo is NOT complete, because an operator left an effect in place. {undone}"
        )
        raise UndoIncomplete(message, report) from error_if_serializable(error)
    # A retry of the workflow gets new sagas only if they have keys.
    can_retry = bool(parse_saga_id(report.saga).key) and is_retryable(error)
    raise SagaUndone(f"{message}. {undone}", report, non_retryable=not can_retry) from error_if_serializable(
        error
    )


def is_retryable(error: BaseException) -> bool:
    """Return whether the workflow's retry policy would retry this error. A failed step counts as a failed activity."""
    policy = workflow.info().retry_policy
    if policy is None or is_cancelled_exception(error):
        return False
    if isinstance(error, ApplicationError):
        is_final = is_denied(error) if isinstance(error, StepFailed) else error.non_retryable
        return not is_final and error.type not in (policy.non_retryable_error_types or ())
    return type(error).__name__ not in (policy.non_retryable_error_types or ())


def _format_unresolved_steps(report: SagaReport) -> str:
    listed = report.left[:_MAX_LISTED_STEPS]
    # Temporal stores a failure's message in plain text, whereas a codec covers the report in its details.
    has_arguments = not Patch.OMIT_ARGUMENTS.is_active()
    entries = [
        f"{step.summary if has_arguments else step.step} is {step.state.value}: {step.error or 'no reason known'}"
        for step in listed
    ]
    if more := report.tally.standing - len(listed):
        entries.append(f"and {more} more, which are in the ledger")
    return "; ".join(entries)


def _format_untracked_calls(report: SagaReport) -> str:
    # A workflow can pass this error's text to a later step, whose request must not change in a replay.
    return f". {format_untracked_calls(report.beside, UNTRACKED_CALLS_LABEL)}" if report.beside else ""


def _format_undone_count(report: SagaReport) -> str:
    if not (steps := report.tally.undone):
        return "No step took effect" if report.beside else "Nothing had been changed"
    return "1 step took effect and was undone" if steps == 1 else f"{steps} steps took effect and were undone"


def _format_residue(report: SagaReport) -> str:
    if not report.tally.residue:
        return ""
    residue = [
        f"{step.step}: {step.restoration.detail}"
        for step in report.steps
        if step.restoration and step.restoration.grade is Grade.RESIDUE
    ]
    more = report.tally.residue - len(residue[:_MAX_LISTED_STEPS])
    suffix = f"; and from {more} more steps" if more else ""
    return f", but residue remains: {'; '.join(residue[:_MAX_LISTED_STEPS])}{suffix}"
