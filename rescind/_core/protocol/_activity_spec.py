"""How a workflow names and schedules the activities that Rescind starts itself."""

from datetime import timedelta

from pydantic_core import to_json
from temporalio.common import RetryPolicy

from rescind._core._timings import TIMINGS
from rescind._core.contract._tool import HEARTBEAT_THRESHOLD

_MAX_SUMMARY_CHARS = 200
_MAX_SUMMARY_BYTES = 360
"""The server limits a summary payload to 400 bytes, including its encoding metadata."""

BOOKKEEPING_TIMEOUT = timedelta(seconds=10)
"""The time for an attempt of most internal activities, and so how soon a killed worker is noticed."""

MAX_BOOKKEEPING_TIMEOUT = timedelta(minutes=2)
"""The time to which that can grow on a worker whose event loop is blocked. See `_loop_lag.py`."""

_UNLIMITED_RETRY_POLICY = RetryPolicy(
    initial_interval=timedelta(milliseconds=200), maximum_interval=timedelta(seconds=10)
)
"""For activities that call only the ledger or Temporal, and must outlast any outage of either."""


def choose_heartbeat_timeout(start_to_close: timedelta) -> timedelta | None:
    """Return the heartbeat timeout, or None if attempts are too short to need one."""
    return TIMINGS.heartbeat_timeout if start_to_close > HEARTBEAT_THRESHOLD else None


class InternalName(str):
    """An application's activity type, marked because Rescind makes the call: a step, an undo or a failure notice.

    The mark is on the call, not on its argument, because an application may pass any of Rescind's types. Interceptors
    see it, and the history does not.
    """

    __slots__ = ()


def is_internal_activity(name: str) -> bool:
    """Return whether Rescind makes this outbound call. Applications may not use the prefix."""
    return isinstance(name, InternalName) or name.startswith("rescind.")


class ActivitySpec[InputT, ResultT]:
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
        start_to_close: timedelta = BOOKKEEPING_TIMEOUT,
        retry_policy: RetryPolicy = _UNLIMITED_RETRY_POLICY,
        heartbeats: bool = False,
        wait_for_cancellation: bool = True,
    ) -> None:
        self.name = name
        self.input_type = input_type
        self.result_type = result_type
        self.start_to_close = start_to_close
        self.retry_policy = retry_policy
        self.heartbeats = heartbeats
        self.wait_for_cancellation = wait_for_cancellation


def truncate_summary(summary: str) -> str:
    """Truncate a summary to the server's size limit."""
    kept = summary[:_MAX_SUMMARY_CHARS]
    while len(to_json(kept)) > _MAX_SUMMARY_BYTES:
        kept = kept[:-4]
    return summary if kept == summary else kept[: _MAX_SUMMARY_CHARS - 1] + "…"
