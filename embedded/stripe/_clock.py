"""A per-request clock and random seed, so that replay produces the same IDs and timestamps."""

import random


class RequestClock:
    """Replaces the `time` module in localstripe."""

    def __init__(self) -> None:
        self.at = 0.0

    def time(self) -> float:
        """Return the Unix time of the current request."""
        return self.at


CLOCK = RequestClock()
ID_RANDOM = random.Random()  # noqa: S311 - only generates fake IDs


def get_request_time() -> int:
    """Return the Unix time of the current request in whole seconds."""
    return int(CLOCK.at)


def set_request_context(number: int, at: float) -> None:
    """Set the clock and the random seed for a request."""
    CLOCK.at = at
    ID_RANDOM.seed(number)
