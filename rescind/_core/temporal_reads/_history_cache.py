"""Remembers facts from workflow histories, so that each sweep does not read them again for each saga.

A payout run with 50 sellers in an outage has 50 retrying activities and no new event. Each seller's check needs to
know whose they are. The cache belongs to the process, because unlike a Query, another worker's first read is free.
"""

from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable

_MAX_ENTRIES = 20_000


class HistoryCache[T]:
    """Keeps the most recently used values. A key must determine its value, as a run ID and a history length do."""

    def __init__(self) -> None:
        self._values: OrderedDict[Hashable, T] = OrderedDict()

    async def get(self, key: Hashable, read: Callable[[], Awaitable[tuple[T, bool]]]) -> T:
        """Return the known value, or call `read`, which also says whether its value is conclusive."""
        if key in self._values:
            self._values.move_to_end(key)
            return self._values[key]
        value, is_conclusive = await read()
        if is_conclusive:
            self._values[key] = value
        if len(self._values) > _MAX_ENTRIES:
            self._values.popitem(last=False)
        return value
