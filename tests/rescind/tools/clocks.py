"""Keeps a short timeout from expiring until the call that it is meant for is being held."""

import asyncio
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager

import pytest


@contextmanager
def pause_loop_clock() -> Generator[Callable[[], None]]:
    """Stop the event loop's timers until the block ends, or any thread calls the yielded function."""
    loop = asyncio.get_running_loop()
    paused_at, resumed_at = loop.time(), list[float]()

    def read_clock() -> float:
        return paused_at + (time.monotonic() - resumed_at[0] if resumed_at else 0)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(loop, "time", read_clock)
        yield lambda: resumed_at.append(time.monotonic())
