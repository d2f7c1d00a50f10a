"""Formats a reconciliation's current details for the Temporal Web UI."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime

from rescind.protocol._formatting import in_markdown, table_row
from rescind.protocol._system_workflows import Progress
from rescind.reconciliation._alerts import MOST
from rescind.reconciliation._messages import (
    OpenStep,
    WhatIsOpen,
    in_words,
    to_do,
)


def details(
    status: WhatIsOpen, progress: Progress, reference: str, delivery_errors: Mapping[str, str]
) -> str:
    """Return Markdown with the unresolved steps, the schedule, the closed steps and failed alert deliveries."""
    lines = [f"**{in_markdown(reference)}: {status.total} unresolved**", ""]
    if status.error:
        where = f" at {in_markdown(status.failed_at)}" if status.failed_at else ""
        lines += [f"The saga failed{where}: {in_markdown(status.error)}", ""]
    if status.steps:
        lines += [
            "| step | summary | state | since (UTC) | details | action |",
            "|---|---|---|---|---|---|",
        ]
        lines += [_row(step) for step in status.steps[:MOST]]
    if status.total > MOST:
        lines += ["", f"and {status.total - MOST} more"]
    if status.steps:
        lines += ["", *_next(status.steps, progress)]
    if progress.closed:
        lines += [
            "",
            "Closed:",
            "",
            *(f"- {in_markdown(f'{step}: {message}')}" for step, message in progress.closed.items()),
        ]
    lines += [
        f"\nAlert not delivered to {in_markdown(f'{channel}: {reason}')}"
        for channel, reason in delivery_errors.items()
    ]
    return "\n".join(lines)


def _row(step: OpenStep) -> str:
    since = f"{step.since:%Y-%m-%d %H:%M}"
    return table_row((step.step, step.summary, in_words(step.how), since, step.known, to_do(step.how)))


def _next(steps: Sequence[OpenStep], progress: Progress) -> list[str]:
    lines = [f"Next alert: {_time(progress.next_alert)} UTC"] if progress.next_alert else []
    if progress.next_retry and any(step.goes_on_by_itself for step in steps):
        lines.append(f", next automatic retry: {_time(progress.next_retry)} UTC")
    return ["".join(lines)]


def _time(moment: datetime) -> str:
    return f"{moment:%Y-%m-%d %H:%M:%S}"
