"""Compares the external state before and after a tool's lookups, wherever the activity wrappers run them."""

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager


class LookupWatch:
    """Records the changes that a tool's lookup makes.

    Attributes:
        changes: The snapshots before and after each lookup that changed something.
        is_polling: Whether the next lookup repeats the previous one or verifies an undo. It then waits for a change
            that the provider makes by itself, such as a refund that settles, and is not compared.
    """

    def __init__(self, snapshot: Callable[[], Awaitable[object]]) -> None:
        self.changes = list[tuple[object, object]]()
        self.is_polling = False
        self._snapshot = snapshot

    @asynccontextmanager
    async def around(self) -> AsyncGenerator[None]:
        """Watch a block that runs the lookup."""
        if self.is_polling:
            yield
            return
        before = await self._snapshot()
        try:
            yield
        finally:
            self.is_polling = True
            if (after := await self._snapshot()) != before:
                self.changes.append((before, after))
