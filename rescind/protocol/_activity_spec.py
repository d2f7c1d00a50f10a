"""Rescind's own activities, each declared once: what it is given, what it answers, how long it is waited for."""

from __future__ import annotations

from datetime import timedelta
from typing import Generic, TypeVar

from pydantic_core import to_json
from temporalio.common import RetryPolicy

from rescind.contract._tool import HEARTBEAT_FROM

HEARTBEAT_TIMEOUT = timedelta(seconds=10)
"""After this long without a heartbeat Temporal gives an attempt up; it is told three times as often."""


def heartbeat_timeout(start_to_close: timedelta) -> timedelta | None:
    """Heartbeats only where start-to-close is long enough for them to matter."""
    return HEARTBEAT_TIMEOUT if start_to_close > HEARTBEAT_FROM else None


Asked = TypeVar("Asked")


Told = TypeVar("Told")


SUMMARY = 200
"""Characters of a summary."""


_PAYLOAD = 360
"""Bytes of its JSON: the server refuses more than 400 for the payload, in which its encoding is named, too."""


PATIENT = RetryPolicy(initial_interval=timedelta(milliseconds=200), maximum_interval=timedelta(seconds=10))
"""For what only speaks to our own ledger, or to Temporal: it is waited for, however long it is away."""


class Errand(Generic[Asked, Told]):
    """One of Rescind's own activities, as the workflow and the worker know it.

    Args:
        name: The activity's name; it is in histories, so it stays the same for ever.
        order: What it is given.
        answer: What it answers; None for nothing.
        within: How long one attempt may take.
        tries: How it is tried again.
        beats: Whether it heartbeats.
        is_waited_for: Whether a cancellation waits for the attempt that is under way.
    """

    def __init__(
        self,
        name: str,
        order: type[Asked],
        answer: type[Told] | None,
        *,
        within: timedelta = timedelta(seconds=10),
        tries: RetryPolicy = PATIENT,
        beats: bool = False,
        is_waited_for: bool = True,
    ) -> None:
        del order  # for the type checkers, and for whoever reads the declaration
        self.name, self.answer, self.within = name, answer, within
        self.tries, self.beats, self.is_waited_for = tries, beats, is_waited_for


def short(summary: str) -> str:
    """A summary as the server takes it."""
    kept = summary[:SUMMARY]
    while len(to_json(kept)) > _PAYLOAD:
        kept = kept[:-4]
    return summary if kept == summary else kept[: SUMMARY - 1] + "…"
