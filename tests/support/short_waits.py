"""Shortens the engine's pauses for tests that would mostly wait for them.

Only sleeps and polling intervals belong here: a shorter deadline would fail on a busy machine. Each mechanism keeps
one test without the fixture. A test of a deadline sets that one field of `TIMINGS` itself.
"""

import pytest

from rescind._core._timings import TIMINGS
from tests import forked

SHORT_WAITS = {
    "in_flight_poll_seconds": 1.0,
    "failover_poll_seconds": 0.25,
    "failover_paused_poll_seconds": 0.125,
    "failover_report_seconds": 1.5,  # twelve polls of a paused worker, where production allows six
}


@pytest.fixture
def short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Short waits in this process, and in the programs that the test starts through `tests.forked`."""
    for name, seconds in SHORT_WAITS.items():
        monkeypatch.setattr(TIMINGS, name, seconds)
        monkeypatch.setitem(forked.TIMING_OVERRIDES, name, seconds)
