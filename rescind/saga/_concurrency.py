"""Small facts about Temporal's workflow side: eviction, shielding, and what failures say."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Generator
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from typing import Any, TypeVar

from temporalio import workflow

from rescind.protocol._messages import PAYLOAD_LIMIT

T = TypeVar("T")


class InFlight:
    """The activities and the workflows of child sagas that are waited for, by step, in the order of their start.

    A task group cancels its tasks in the order of a set, which is another one at each replay, and Temporal compares
    the order of what a workflow asks for. So a cancellation waits here until all of its moment have come.
    """

    def __init__(self) -> None:
        self._tasks: dict[str, asyncio.Task[Any]] = {}
        self._cancelled: set[str] = set()

    async def answer(self, step: str, task: asyncio.Task[T]) -> T:
        """Wait for what a step waits for, as `await task` does."""
        self._tasks[step] = task
        task.add_done_callback(lambda _: self._tasks.pop(step, None))
        return await shielded(task, lambda: self._cancel_soon(step))

    def cancel(self, step: str) -> None:
        """Ask what this step waits for to stop; it is waited for all the same."""
        if task := self._tasks.get(step):
            task.cancel()

    def _cancel_soon(self, step: str) -> None:
        if not self._cancelled:
            asyncio.get_running_loop().call_soon(self._cancel_all)
        self._cancelled.add(step)

    def _cancel_all(self) -> None:
        for step, task in [*self._tasks.items()]:
            if step in self._cancelled:
                task.cancel()
        self._cancelled.clear()


_TASK_LIMIT = 2 * PAYLOAD_LIMIT
"""Bytes of JSON that one workflow task may ask for: above 4 MiB the server terminates the workflow."""


_AT_A_TIME = 500
"""Steps that run side by side: above 2,000 open activities the server refuses each task of the workflow, for ever."""


class Outbox:
    """What the steps of one workflow task ask for together; what does not fit waits for the next task.

    Attributes:
        waiting: The steps that wait for it.
    """

    def __init__(self) -> None:
        self.waiting: list[str] = []
        self._sent = 0
        self._task, self._bytes, self._turn = 0, 0, asyncio.Lock()

    @contextmanager
    def sent(self) -> Generator[None]:
        """Count a step as one that runs, whatever ends it."""
        with ExitStack() as leaving:
            leaving.callback(self._count, -1)
            self._count(1)
            yield

    def _count(self, more: int) -> None:
        self._sent += more

    async def admit(self, step: str, size: int) -> None:
        """Return when a request of so many bytes can be sent."""
        is_crowded = self._sent >= _AT_A_TIME and workflow.patched("rescind-runs-so-many-at-a-time")
        if not is_crowded and (self._fits(size) or not workflow.patched("rescind-asks-in-turns")):
            return
        self.waiting.append(step)
        with ExitStack() as leaving:
            leaving.callback(self.waiting.remove, step)
            async with self._turn:
                if is_crowded:
                    await workflow.wait_condition(lambda: self._sent < _AT_A_TIME)
                while not self._fits(size):
                    await workflow.sleep(timedelta(milliseconds=1), summary="the next steps ask for much")

    def _fits(self, size: int) -> bool:
        task = workflow.info().get_current_history_length()
        if task != self._task:
            self._task, self._bytes = task, 0
        if self._bytes and self._bytes + size > _TASK_LIMIT:
            return False
        self._bytes += size
        return True


def raise_if_evicted() -> None:
    """End here when the workflow is only leaving the worker's cache.

    Eviction runs every `finally` and cancels every task. The SDK refuses each change of the
    workflow then by an exception of its own, and setting the details to what they are asks for it.
    """
    workflow.set_current_details(workflow.get_current_details())


async def undisturbed(work: Coroutine[Any, Any, T]) -> T:
    """Run work to its end as one task, whatever is cancelled."""
    return await shielded(asyncio.ensure_future(work), lambda: None)


async def shielded(task: asyncio.Task[T], cancelled: Callable[[], object]) -> T:
    """Wait for a task, whose shield is awaited again after every cancellation; `cancelled` is called at each."""
    while True:
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            raise_if_evicted()
            if task.done():
                raise
            cancelled()
