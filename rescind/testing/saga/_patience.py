"""Tells a slow check from a run that hangs."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager


class Patience:
    """Times out waits once no run has made progress for `seconds`.

    Concurrent runs share the processor, so one that waits while the others advance may only be waiting for its turn.
    """

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self._loop = asyncio.get_running_loop()
        self._timeouts = set[asyncio.Timeout]()

    def note_progress(self) -> None:
        """Restart every timeout. An activity's thread may call this."""
        self._loop.call_soon_threadsafe(self._restart_timeouts)

    def expire(self) -> None:
        """End every wait, including those that begin later."""
        self.seconds = 0
        self._restart_timeouts()

    def _restart_timeouts(self) -> None:
        for timeout in self._timeouts:
            if not timeout.expired():
                timeout.reschedule(self._loop.time() + self.seconds)

    @asynccontextmanager
    async def limit(self) -> AsyncGenerator[None]:
        """Cancel the block and raise `TimeoutError` when the patience runs out."""
        async with asyncio.timeout(self.seconds) as timeout:
            self._timeouts.add(timeout)
            try:
                yield
            finally:
                self._timeouts.remove(timeout)
