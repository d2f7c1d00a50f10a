"""Declares the name, types and options of Rescind's internal activities."""

from __future__ import annotations

from datetime import timedelta
from typing import Generic, TypeVar

from pydantic_core import to_json
from temporalio.common import RetryPolicy

from rescind.contract._tool import HEARTBEAT_THRESHOLD

HEARTBEAT_TIMEOUT = timedelta(seconds=10)
"""Activities heartbeat three times within this period."""


def choose_heartbeat_timeout(start_to_close: timedelta) -> timedelta | None:
    """Return the heartbeat timeout, or None if attempts are too short to need one."""
    return HEARTBEAT_TIMEOUT if start_to_close > HEARTBEAT_THRESHOLD else None


InputT = TypeVar("InputT")
ResultT = TypeVar("ResultT")

MAX_SUMMARY_CHARS = 200
_MAX_SUMMARY_BYTES = 360
"""The server limits a summary payload to 400 bytes, including its encoding metadata."""

UNLIMITED_RETRY_POLICY = RetryPolicy(
    initial_interval=timedelta(milliseconds=200), maximum_interval=timedelta(seconds=10)
)
"""For activities that call only the ledger or Temporal, and must outlast any outage of either."""


class ActivitySpec(Generic[InputT, ResultT]):
    """An internal activity's definition, shared by the workflow and the worker.

    `name` is the activity type, which is stored in histories and must never change. With `wait_for_cancellation`,
    cancellation waits for the running attempt.
    """

    def __init__(
        self,
        name: str,
        input_type: type[InputT],
        result_type: type[ResultT] | None,
        *,
        start_to_close: timedelta = timedelta(seconds=10),
        retry_policy: RetryPolicy = UNLIMITED_RETRY_POLICY,
        heartbeats: bool = False,
        wait_for_cancellation: bool = True,
    ) -> None:
        del input_type  # only binds the type variable
        self.name, self.result_type, self.start_to_close = name, result_type, start_to_close
        self.retry_policy = retry_policy
        self.heartbeats = heartbeats
        self.wait_for_cancellation = wait_for_cancellation


def truncate_summary(summary: str) -> str:
    """Truncate a summary to the server's size limit."""
    kept = summary[:MAX_SUMMARY_CHARS]
    while len(to_json(kept)) > _MAX_SUMMARY_BYTES:
        kept = kept[:-4]
    return summary if kept == summary else kept[: MAX_SUMMARY_CHARS - 1] + "…"
