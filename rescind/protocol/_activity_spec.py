"""Declares the name, types and options of Rescind's internal activities."""

from __future__ import annotations

from datetime import timedelta
from typing import Generic, TypeVar

from pydantic_core import to_json
from temporalio.common import RetryPolicy

from rescind.contract._tool import HEARTBEAT_FROM

HEARTBEAT_TIMEOUT = timedelta(seconds=10)
"""Activities heartbeat three times within this period."""


def heartbeat_timeout(start_to_close: timedelta) -> timedelta | None:
    """Return the heartbeat timeout, or None if attempts are too short to need one."""
    return HEARTBEAT_TIMEOUT if start_to_close > HEARTBEAT_FROM else None


Asked = TypeVar("Asked")
Told = TypeVar("Told")

SUMMARY = 200
_PAYLOAD = 360
"""The server limits a summary payload to 400 bytes, including its encoding metadata."""

PATIENT = RetryPolicy(initial_interval=timedelta(milliseconds=200), maximum_interval=timedelta(seconds=10))
"""For activities that call only the ledger or Temporal, and must outlast any outage of either."""


class Errand(Generic[Asked, Told]):
    """An internal activity's definition, shared by the workflow and the worker.

    Args:
        name: The activity type. It is stored in histories and must never change.
        input_type: The type of the argument.
        result_type: The type of the result, or None.
        start_to_close: The timeout of one attempt.
        retry_policy: The retry policy.
        heartbeats: Whether the activity sends heartbeats.
        wait_for_cancellation: Whether cancellation waits for the running attempt.
    """

    def __init__(
        self,
        name: str,
        input_type: type[Asked],
        result_type: type[Told] | None,
        *,
        within: timedelta = timedelta(seconds=10),
        tries: RetryPolicy = PATIENT,
        beats: bool = False,
        is_waited_for: bool = True,
    ) -> None:
        del input_type  # only binds the type variable
        self.name, self.answer, self.within = name, result_type, within
        self.tries, self.beats, self.is_waited_for = tries, beats, is_waited_for


def short(summary: str) -> str:
    """Truncate a summary to the server's size limit."""
    kept = summary[:SUMMARY]
    while len(to_json(kept)) > _PAYLOAD:
        kept = kept[:-4]
    return summary if kept == summary else kept[: SUMMARY - 1] + "…"
