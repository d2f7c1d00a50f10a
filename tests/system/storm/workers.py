"""Two workers in processes of their own that are killed in turn."""

import asyncio
import itertools
from contextlib import AsyncExitStack
from pathlib import Path

from tests.support.faults.process import Process
from tests.system.harness import run_example_worker

PLACES = (0, 1)
"""Of the two workers; they are killed in turn."""

KILL_SECONDS = 4.0
"""From the restart of one worker to the kill of the other."""


class Workers(AsyncExitStack):
    """Worker processes on one task queue, which end when the block exits."""

    def __init__(self, queue: str, environment: dict[str, str], logs: Path) -> None:
        super().__init__()
        self.killed = 0
        self._queue, self._environment, self._logs = queue, environment, logs
        self._processes: dict[int, Process] = {}

    async def start(self, place: int) -> None:
        """Start a worker and wait until it polls."""
        log = self._logs / f"worker-{place}-{self.killed}.log"
        worker = run_example_worker(self._environment, self._queue, log)
        self._processes[place] = await self.enter_async_context(worker)

    async def kill_for_ever(self) -> None:
        """Kill and replace the workers in turn, until cancelled."""
        for place in itertools.cycle(PLACES):
            await asyncio.sleep(KILL_SECONDS)
            await self._processes[place].kill()
            self.killed += 1
            await self.start(place)
