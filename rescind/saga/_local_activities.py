"""Quick steps: those that run as local activities, in the workflow task itself.

Temporal writes down what a local activity came to when the workflow task ends. If the worker dies before, the task is
tried again from its beginning, and the ledger gives every step that was done its result again. What has failed could
come out otherwise the second time. So before anything is built on a failure the task has to end, which an ordinary
activity makes it do.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from datetime import timedelta
from typing import TypeVar

from pydantic_core import to_json
from temporalio import workflow
from temporalio.exceptions import ActivityError, ApplicationError, CancelledError, RetryState

from rescind.contract._catalogue import AnyTool
from rescind.contract._tool import QUICK
from rescind.protocol._messages import Reversal, StepAnswer
from rescind.saga._concurrency import raise_if_evicted
from rescind.saga._start_activity import activity_error

QUICK_HERE = "rescind_quick_here"
"""The function outside the sandbox by which a worker says that it runs quick steps as local activities."""


_CHOICE = "rescind-quick-steps"
"""Patches the runs whose quick steps are local activities."""


_MOST = 200
"""Local activities in one workflow task at most: so many are asked for again when the worker dies."""


_BYTES = 1_000_000
"""Bytes of their results; above 4 MiB in one task the server terminates the workflow."""


_LASTING = 1.0
"""Seconds for which a workflow task may hear of nothing: cancellations, signals and timers wait for its end."""


Told = TypeVar("Told")


class QuickSteps:
    """Which of a run's activities are local ones, and when its workflow task has to end."""

    def __init__(self) -> None:
        self._is_chosen: bool | None = None
        self._done = self._bytes = 0
        self._seconds = 0.0
        self._has_to_end = False
        self._ending = asyncio.Lock()

    def take(self, tool: AnyTool) -> bool:
        """Whether a step of this tool runs in the workflow task."""
        return tool.quick and tool.timeout <= QUICK and self._may()

    def take_back(self, reversal: Reversal, queue: str | None) -> bool:
        """Whether a step is undone in the workflow task, which only a worker of its queue can do."""
        return reversal.quick and _is_own(reversal.queue or queue) and self._may()

    def report(self, queue: str | None) -> bool:
        """Whether the saga's report is written in the workflow task, as its undos were."""
        return self._is_chosen is True and _is_own(queue) and self._may()

    def end_first(self) -> None:
        """Make the next activity an ordinary one: what it does would be in the way of a second try of this task."""
        self._has_to_end = self._done > 0

    async def hear(self, *, surely: bool) -> None:
        """End the workflow task where it has lasted, or in any case, so that a cancellation is heard before a step."""
        async with self._ending:  # steps side by side have one end between them
            if self._done and (surely or self._seconds > _LASTING):
                await self._end()

    async def settle(self) -> None:
        """End the workflow task if it has to end before anything is built on it."""
        if self._has_to_end:
            await self._end()

    async def _end(self) -> None:
        await workflow.sleep(timedelta(milliseconds=1), summary="what was done so far goes on record")
        self.has_ended()

    def has_ended(self) -> None:
        """Count anew: an ordinary activity or a timer has come back, so that what was before it is in the history."""
        self._done = self._bytes = 0
        self._seconds = 0.0
        self._has_to_end = False

    async def answer(self, waited: Awaitable[Told], *, name: str, here: bool) -> Told:
        """Wait for an activity, which ran in the workflow task or not; its failure is an `ActivityError` either way."""
        if here:
            return await self._done_here(waited, name)
        try:
            told = await waited
        except ActivityError:
            self.has_ended()
            raise
        self.has_ended()
        return told

    async def _done_here(self, waited: Awaitable[Told], name: str) -> Told:
        self._done += 1
        try:
            told = await waited
        except (ActivityError, ApplicationError, asyncio.CancelledError) as error:
            raise_if_evicted()
            self._has_to_end = True
            if isinstance(error, ActivityError):
                raise
            if isinstance(error, ApplicationError):
                raise activity_error(
                    name, "Activity task failed", RetryState.NON_RETRYABLE_FAILURE
                ) from error
            # Between two tries it comes as Python's own.
            cause = CancelledError("Activity cancelled")
            raise activity_error(name, cause.message, RetryState.CANCEL_REQUESTED) from cause
        self._bytes += len(to_json(told))
        self._seconds += told.seconds if isinstance(told, StepAnswer) else 0
        self._has_to_end |= self._done >= _MOST or self._bytes >= _BYTES
        return told

    def _may(self) -> bool:
        if self._is_chosen is None:
            asks = QUICK_HERE in workflow.extern_functions() or workflow.unsafe.is_replaying()
            self._is_chosen = asks and workflow.patched(_CHOICE)
        return self._is_chosen and not self._has_to_end


def _is_own(queue: str | None) -> bool:
    return queue == workflow.info().task_queue
