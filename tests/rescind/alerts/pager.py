"""Alert channels for tests."""

import asyncio
from dataclasses import dataclass, field
from datetime import timedelta

from temporalio.exceptions import ApplicationError

from rescind.reconciliation import Alert
from tests.rescind.sagas import Handle


@dataclass
class Pager:
    """Keeps its alerts. The next `outages` deliveries fail, and each one returns only once `gate` is set."""

    name: str = "pager"
    alerts: list[Alert] = field(default_factory=list[Alert])
    outages: int = 0
    gate: asyncio.Event | None = None

    async def send(self, alert: Alert) -> None:
        if self.outages:
            self.outages -= 1
            raise ApplicationError("the pager is down", next_retry_delay=timedelta(milliseconds=10))
        self.alerts.append(alert)
        if self.gate:
            await self.gate.wait()

    def list_about(self, order: Handle) -> list[Alert]:
        """In a shared namespace, a pager also gets what other tests' sagas have left to send."""
        return [alert for alert in self.alerts if order.id in alert.text]

    def was_alerted(self, order: Handle) -> bool:
        """The notice of a repair does not count, because it names every saga that was active."""
        return any(
            alert.number and order.id in alert.text and alert.group_key != "lost-writes"
            for alert in self.alerts
        )


class BrokenChannel:
    """Fails, and asks for a retry after any `Pace.alert_for`, so that its delivery ends without waiting for that."""

    name = "broken"

    async def send(self, alert: Alert) -> None:
        raise ApplicationError(f"cannot send {alert.key}", next_retry_delay=timedelta(days=1))


class SlowChannel:
    """Fails, and asks for a retry within `Pace.alert_for`, so that its delivery is still pending when a test ends."""

    name = "slow"

    async def send(self, alert: Alert) -> None:
        raise ApplicationError(f"cannot send {alert.key}", next_retry_delay=timedelta(minutes=9))
