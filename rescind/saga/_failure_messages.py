"""Builds the error with which a workflow ends after an unwind."""

from __future__ import annotations

import asyncio
from typing import NoReturn

from temporalio import workflow
from temporalio.exceptions import ApplicationError, is_cancelled_exception

from rescind.approvals._decisions import is_denied
from rescind.contract._errors import SagaUndone, StepFailed, UndoIncomplete, error_if_serializable
from rescind.contract._models import Grade
from rescind.protocol._keys import parse_saga_id
from rescind.protocol._report import Outcome, SagaReport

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
    if report.outcome is Outcome.INCOMPLETE:
        raise UndoIncomplete(
            f"{message}. The undo is NOT complete; an operator must resolve: {_format_unresolved_steps(report)}. The "
            f"rest is undone{_format_residue(report)}{_format_untracked_calls(report)}",
            report,
        ) from error_if_serializable(error)
    undone = f"{_format_undone_count(report.tally.undone)}{_format_residue(report)}{_format_untracked_calls(report)}"
    can_retry = bool(parse_saga_id(report.saga).key) and _is_retryable(
        error
    )  # a retry gets new sagas only with keys
    raise SagaUndone(f"{message}. {undone}", report, non_retryable=not can_retry) from error_if_serializable(
        error
    )


def _is_retryable(error: BaseException) -> bool:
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
    entries = [f"{step.summary} is {step.state.value}: {step.error or 'no reason known'}" for step in listed]
    if more := report.tally.standing - len(listed):
        entries.append(f"and {more} more, which are in the ledger")
    return "; ".join(entries)


def _format_untracked_calls(report: SagaReport) -> str:
    """List the calls that had no undo, so that "undone" does not overstate the result."""
    listed = report.beside[:_MAX_LISTED_STEPS]
    more = len(report.beside) - len(listed)
    return (
        f". Ran without an undo: {', '.join(listed)}{f' and {more} more' if more else ''}" if listed else ""
    )


def _format_undone_count(steps: int) -> str:
    if not steps:
        return "Nothing had been changed"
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
