"""The calls that `Limits.defer` queues until their saga commits. Only the workflow's memory has them.

An ordinary irreversible call keeps the model's order and does not wait for later calls, because a response may delete a
file and then create it again. A deferred call does wait for them, because queueing it has no effect. The queue is not
in the ledger, because a saga that the sweeper undoes must drop it anyway.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass

from rescind._core.saga._rollback_state import SavepointScope


@dataclass(eq=False)
class DeferredCall:
    """A model's request to run a call at the commit.

    Attributes:
        key: The tool's name and the request's JSON.
        summary: The step's summary, without secrets.
        run: Runs the step.
        scope: The savepoint block whose rollback drops the call.
        is_removed: Whether the call has run, or was dropped in another way.
    """

    key: tuple[str, str]
    summary: str
    run: Callable[[], Awaitable[object]]
    scope: SavepointScope | None
    is_removed: bool = False

    @property
    def is_waiting(self) -> bool:
        """Whether a commit would run the call."""
        return not (self.is_removed or (self.scope and self.scope.is_rolled_back))


class DeferredQueue:
    """A saga's deferred calls.

    Equal calls run once, but each is kept. Two sub-agents may ask for the same email, and the rollback of one must
    not drop it for the other.

    Attributes:
        tools: The names of the tools that any toolset of the saga defers.
        calls: Every request so far, oldest first. A `Mark` stores their number.
    """

    def __init__(self) -> None:
        self.tools = set[str]()
        self.calls: list[DeferredCall] = []
        self._lock = asyncio.Lock()

    def list_waiting(self) -> list[DeferredCall]:
        """Return the calls that a commit would run, in order."""
        first: dict[tuple[str, str], DeferredCall] = {}
        return [call for call in self.calls if call.is_waiting and first.setdefault(call.key, call) is call]

    async def run_all(self) -> None:
        """Run the calls one at a time. One that fails stays queued, so that no later commit can skip it."""
        async with self._lock:  # a handler may commit at the same time
            while waiting := self.list_waiting():
                await waiting[0].run()
                remove_calls(call for call in self.calls if call.key == waiting[0].key)


def remove_calls(calls: Iterable[DeferredCall]) -> None:
    """Take calls out of their queue."""
    for call in calls:
        call.is_removed = True
