"""Limits how many steps a saga runs at a time, and how many bytes one workflow task schedules.

A limit decides in which workflow task a step is scheduled, so a changed one can break replay and needs a `Patch`. So
can an added or removed wait. `tests/rescind/saga/test_limits.py` tests the limits on a server.
"""

import asyncio
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from datetime import timedelta

from temporalio import workflow

from rescind._core.protocol._payloads import MAX_PAYLOAD_BYTES
from rescind._core.saga._patches import Patch

_MAX_WORKFLOW_TASK_BYTES = 2 * MAX_PAYLOAD_BYTES
"""The server terminates a workflow if the commands of one workflow task exceed 4 MiB."""

_MAX_CONCURRENT_STEPS = 500
"""With more than 2,000 pending activities, the server fails the workflow task indefinitely."""

MAX_CONCURRENT_UNDOS = 32
"""How many compensations a saga with `parallel_undo` runs at a time.

It also limits the concurrent steps that each step lists, and that the ledger stores: see `limit_concurrent_steps`.
"""

_MAX_LISTED_BYTES = 1_000
"""Limits the names of a step's concurrent steps. They are in its input, and a workflow task can schedule 500 steps."""


class StepThrottle:
    """Limits concurrent steps and the request bytes per workflow task. `waiting` lists the delayed steps."""

    def __init__(self) -> None:
        self.waiting: list[str] = []
        self._running_count = 0
        self._history_length = 0
        self._bytes = 0
        self._lock = asyncio.Lock()

    @contextmanager
    def count_running(self) -> Generator[None]:
        """Count a step as running for the duration of the block."""
        self._running_count += 1
        try:
            yield
        finally:
            self._running_count -= 1

    async def admit(self, step: str, size: int) -> None:
        """Wait until a request of `size` bytes can be scheduled. Do not yield if it can be scheduled immediately."""
        is_full = self._running_count >= _MAX_CONCURRENT_STEPS
        at_capacity = is_full and Patch.LIMIT_CONCURRENT_STEPS.is_active()
        if not at_capacity:
            if self._try_reserve_bytes(size):
                return
            if not Patch.LIMIT_PENDING_BYTES.is_active():
                return
        self.waiting.append(step)
        try:
            async with self._lock:
                if at_capacity:
                    await workflow.wait_condition(lambda: self._running_count < _MAX_CONCURRENT_STEPS)
                while not self._try_reserve_bytes(size):  # the timer starts a new workflow task
                    await workflow.sleep(timedelta(milliseconds=1), summary="throttle large requests")
        finally:
            self.waiting.remove(step)

    def _try_reserve_bytes(self, size: int) -> bool:
        """Add a request to the current workflow task's total, if it fits. The task's first request always fits."""
        history_length = workflow.info().get_current_history_length()
        if history_length != self._history_length:  # a new workflow task has begun
            self._history_length = history_length
            self._bytes = 0
        if self._bytes and self._bytes + size > _MAX_WORKFLOW_TASK_BYTES:
            return False
        self._bytes += size
        return True


def limit_concurrent_steps(newest_first: Iterable[str]) -> tuple[str, ...]:
    """Keep the newest steps that fit the limits. An omitted step counts as a dependency."""
    kept = list[str]()
    size = 0
    for step in newest_first:
        size += len(step.encode(errors="surrogatepass"))
        if len(kept) == MAX_CONCURRENT_UNDOS - 1 or size > _MAX_LISTED_BYTES:
            break
        kept.append(step)
    return tuple(kept)
