"""Builds the error with which a workflow ends after an unwind."""

from __future__ import annotations

import asyncio
from typing import NoReturn

from temporalio.exceptions import is_cancelled_exception

from rescind.contract._errors import (
    SagaUndone,
    UndoIncomplete,
    cause_of,
)
from rescind.contract._models import Grade
from rescind.protocol._report import Outcome, SagaReport

_NAMED = 10


def raise_outcome(report: SagaReport, error: BaseException, raised: BaseException | None) -> None:
    """Raise the error that ends the workflow, or return to let the original cancellation propagate.

    Args:
        report: The saga's report.
        error: The error that caused the unwind.
        raised: The exception that left the block: `error`, a group containing it, or None if the commit was missing.
    """
    if report.outcome is Outcome.CANCELED:
        if raised is not None and is_cancelled_exception(raised):
            return
        raise asyncio.CancelledError from error
    _raise_failure(report, error)


def _raise_failure(report: SagaReport, error: BaseException) -> NoReturn:
    message = f"{report.failed_at} failed: {report.error}" if report.failed_at else f"{report.error}"
    if report.outcome is Outcome.INCOMPLETE:
        raise UndoIncomplete(
            f"{message}. The undo is NOT complete; an operator must resolve: {_left_in_words(report)}. The rest is "
            f"undone{_residue_in_words(report)}{_beside_in_words(report)}",
            report,
        ) from cause_of(error)
    undone = f"{_undone_in_words(report.tally.undone)}{_residue_in_words(report)}{_beside_in_words(report)}"
    raise SagaUndone(f"{message}. {undone}", report) from cause_of(error)


def _left_in_words(report: SagaReport) -> str:
    listed = report.left[:_NAMED]
    entries = [f"{step.summary} is {step.state.value}: {step.error or 'no reason known'}" for step in listed]
    if more := report.tally.standing - len(listed):
        entries.append(f"and {more} more, which are in the ledger")
    return "; ".join(entries)


def _beside_in_words(report: SagaReport) -> str:
    """List the calls that had no undo, so that "undone" does not overstate the result."""
    listed = report.beside[:_NAMED]
    more = len(report.beside) - len(listed)
    return (
        f". Ran without an undo: {', '.join(listed)}{f' and {more} more' if more else ''}" if listed else ""
    )


def _undone_in_words(steps: int) -> str:
    if not steps:
        return "Nothing had been changed"
    return "1 step took effect and was undone" if steps == 1 else f"{steps} steps took effect and were undone"


def _residue_in_words(report: SagaReport) -> str:
    if not report.tally.residue:
        return ""
    residue = [
        f"{step.step}: {step.restoration.detail}"
        for step in report.steps
        if step.restoration and step.restoration.grade is Grade.RESIDUE
    ]
    more = report.tally.residue - len(residue[:_NAMED])
    return f", but residue remains: {'; '.join(residue[:_NAMED])}{f'; and from {more} more steps' if more else ''}"
