"""Measures how late the worker's event loop runs, and extends Rescind's own time limits while it does.

Those limits measure wall time, and one ledger call takes a dozen turns of the loop. If an `async def` activity makes
blocking calls, each turn can take a second, so every retry would fail like the attempt before it. While the loop lags,
the limits therefore double with each attempt. On a healthy loop they never grow, so an outage or an overloaded database
is noticed as quickly at the tenth attempt as at the first.
"""

import asyncio
import logging
import math
import time
from collections import deque
from dataclasses import dataclass, field
from typing import NoReturn
from weakref import WeakKeyDictionary

from rescind._core._timings import TIMINGS

_LOG = logging.getLogger(__name__)

_SAMPLES = 3
"""A loop lags if this many timers in a row were late. One slow turn, as for an import, passes by itself."""

_MAX_DOUBLINGS = 5


@dataclass(slots=True)
class _Lag:
    samples: deque[float] = field(default_factory=lambda: deque([0.0], maxlen=_SAMPLES))
    logged_at: float = -math.inf


_lags = WeakKeyDictionary[asyncio.AbstractEventLoop, _Lag]()


async def watch_loop() -> NoReturn:
    """Measure the running loop's lag until the task is cancelled."""
    loop = asyncio.get_running_loop()
    lag = _Lag()
    try:
        while True:
            due = loop.time() + TIMINGS.loop_sample_seconds
            await asyncio.sleep(TIMINGS.loop_sample_seconds)
            lag.samples.append(loop.time() - due)
            _lags.setdefault(loop, lag)  # of several workers on one loop, the first measures for all
    finally:
        _lags.pop(loop, None)


def measure_lag() -> float:
    """Return the seconds by which the running loop has recently been late, or 0 if it keeps up."""
    lag = _lags.get(asyncio.get_running_loop())
    seconds = min(lag.samples) if lag else 0
    return seconds if seconds >= TIMINGS.min_loop_lag_seconds else 0


def explain_lag() -> str | None:
    """Return the cause and remedy that replace any advice about the ledger, or None if the loop keeps up."""
    if not (seconds := measure_lag()):
        return None
    return (
        f"This worker's event loop is blocked, and runs {seconds:.1f} s late. Move blocking calls out of `async def` "
        "activities, or start another worker"
    )


def choose_patience(attempt: int) -> int:
    """Return the factor for the time limits of an attempt with this number, and log why a retry needs one."""
    if (explanation := explain_lag()) is None:
        return 1
    lag = _lags[asyncio.get_running_loop()]
    if attempt > 1 and time.monotonic() - lag.logged_at >= TIMINGS.outage_log_seconds:
        lag.logged_at = time.monotonic()
        _LOG.warning("Sagas are slowed down. %s.", explanation)
    return 1 << min(attempt, _MAX_DOUBLINGS)
