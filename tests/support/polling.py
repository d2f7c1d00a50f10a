"""Waits for an event in synchronous code, or for other tasks to block. `tests/rescind/sagas.py` has the async polls."""

import asyncio
import time
from collections.abc import Callable


def wait_until(condition: Callable[[], object], seconds: float = 60) -> None:
    """Poll until the condition holds."""
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, f"{condition} did not hold within {seconds} s"
        time.sleep(0.02)


async def run_until_blocked() -> None:
    """Give tasks that do no I/O several times as many turns of the event loop as they need to block."""
    for _ in range(50):
        await asyncio.sleep(0)
