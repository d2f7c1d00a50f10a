"""Decides when quick steps run as local activities.

Temporal records local activity results only when the workflow task completes. If the worker dies first, the task is
retried from its start, and the ledger returns the stored result of each successful step. A failed step could end
differently on that retry, so the task must complete before anything depends on a failure. Scheduling a regular activity
completes it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from datetime import timedelta

from pydantic_core import to_json
from temporalio import workflow
from temporalio.exceptions import ActivityError, ApplicationError, CancelledError, RetryState

from rescind.contract._catalogue import AnyTool
from rescind.contract._tool import QUICK
from rescind.protocol._activity_spec import Told
from rescind.protocol._messages import Reversal, StepAnswer
from rescind.saga._concurrency import raise_if_evicted
from rescind.saga._start_activity import activity_error

QUICK_HERE = "rescind_quick_here"
"""Registered by workers that run quick steps as local activities."""

_CHOICE = "rescind-quick-steps"

_MOST = 200
"""Bounds how many local activities run again after a worker crash."""

_BYTES = 1_000_000
"""The server terminates a workflow if one workflow task exceeds 4 MiB."""

_LASTING = 1.0
"""Cancellations, signals and timers are delayed until the workflow task ends."""


class QuickSteps:
    """Tracks which activities may run locally and when the current workflow task must end."""

    def __init__(self) -> None:
        self._is_chosen: bool | None = None
        self._done = self._bytes = 0
        self._seconds = 0.0
        self._has_to_end = False
        self._ending = asyncio.Lock()

    def take(self, tool: AnyTool) -> bool:
        """Return whether the tool's next step should run as a local activity."""
        return tool.quick and tool.timeout <= QUICK and self._may()

    def take_back(self, reversal: Reversal, queue: str | None) -> bool:
        """Return whether an undo should run locally, which requires it to be on the workflow's task queue."""
        return reversal.quick and _is_own(reversal.queue or queue) and self._may()

    def report(self, queue: str | None) -> bool:
        """Return whether the report should be stored by a local activity, like the undos before it."""
        return self._is_chosen is True and _is_own(queue) and self._may()

    def end_first(self) -> None:
        """Make the next activity a regular one, because its effect would break a retry of this workflow task."""
        self._has_to_end = self._done > 0

    async def hear(self, *, force: bool) -> None:
        """End the workflow task if it has run long, or if forced, to receive any cancellation before the next step."""
        async with self._ending:  # concurrent steps share one timer
            if self._done and (force or self._seconds > _LASTING):
                await self._end()

    async def settle(self) -> None:
        """End the workflow task if its results must be in the history before the saga proceeds."""
        if self._has_to_end:
            await self._end()

    async def _end(self) -> None:
        await workflow.sleep(timedelta(milliseconds=1), summary="record local activity results")
        self.has_ended()

    def has_ended(self) -> None:
        """Reset the counters after a regular activity or timer, which proves that earlier results are recorded."""
        self._done = self._bytes = 0
        self._seconds = 0.0
        self._has_to_end = False

    async def answer(self, handle: Awaitable[Told], *, name: str, local: bool) -> Told:
        """Await a local or regular activity. Either kind fails with an `ActivityError`."""
        if local:
            return await self._done_here(handle, name)
        try:
            result = await handle
        except ActivityError:
            self.has_ended()
            raise
        self.has_ended()
        return result

    async def _done_here(self, handle: Awaitable[Told], name: str) -> Told:
        self._done += 1
        try:
            result = await handle
        except (ActivityError, ApplicationError, asyncio.CancelledError) as error:
            raise_if_evicted()
            self._has_to_end = True
            if isinstance(error, ActivityError):
                raise
            if isinstance(error, ApplicationError):
                raise activity_error(
                    name, "Activity task failed", RetryState.NON_RETRYABLE_FAILURE
                ) from error
            # Between attempts, cancellation arrives as asyncio.CancelledError.
            cause = CancelledError("Activity cancelled")
            raise activity_error(name, cause.message, RetryState.CANCEL_REQUESTED) from cause
        self._bytes += len(to_json(result))
        self._seconds += result.seconds if isinstance(result, StepAnswer) else 0
        self._has_to_end |= self._done >= _MOST or self._bytes >= _BYTES
        return result

    def _may(self) -> bool:
        if self._is_chosen is None:
            requested = QUICK_HERE in workflow.extern_functions() or workflow.unsafe.is_replaying()
            self._is_chosen = requested and workflow.patched(_CHOICE)
        return self._is_chosen and not self._has_to_end


def _is_own(queue: str | None) -> bool:
    return queue == workflow.info().task_queue
