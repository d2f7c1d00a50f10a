"""The background wait for a lock ends before Temporal would time out its activity."""

from rescind._core._timings import Timings
from rescind._core.protocol._locks import WAIT_FOR_LOCKS_ACTIVITY


def test_wait_and_its_response_fit_in_the_timeout_of_the_activity():
    timings = Timings()
    needed = timings.lock_watch_seconds + timings.lock_response_timeout.total_seconds()
    assert needed < WAIT_FOR_LOCKS_ACTIVITY.start_to_close.total_seconds()
