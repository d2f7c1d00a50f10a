"""Alert channels that work on every release, unlike those of the other tests."""

import asyncio
from dataclasses import dataclass, field
from datetime import timedelta

from temporalio.exceptions import ApplicationError


@dataclass
class Pager:
    """Sets `was_alerted` at its first delivery. While it has a `retry_delay`, each delivery fails and asks for that."""

    name: str = "pager"
    retry_delay: timedelta | None = None
    was_alerted: asyncio.Event = field(default_factory=asyncio.Event)

    async def send(self, _alert: object) -> None:
        if self.retry_delay:
            raise ApplicationError("the pager is down", next_retry_delay=self.retry_delay)
        self.was_alerted.set()
