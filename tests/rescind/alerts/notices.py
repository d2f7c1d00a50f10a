"""An alert channel for the alerts that are sent once, and a way to wait for them."""

from collections.abc import Sequence

from temporalio.client import Client

from rescind._core.protocol._payloads import Notice
from rescind._core.protocol._system_workflows import notice_id
from rescind._core.temporal_reads._workflow_status import describe_workflow_or_none
from rescind.reconciliation import Alert


class Channel:
    """Keeps the alerts of all tests in a module."""

    name = "recorded"

    def __init__(self) -> None:
        self.alerts: list[Alert] = []

    async def send(self, alert: Alert) -> None:
        self.alerts.append(alert)

    async def list_alerts(self, client: Client, *possible: Notice) -> Sequence[Alert]:
        """Return a saga's alerts, after waiting for each of these notices that has been started."""
        for notice in possible:
            if await describe_workflow_or_none(client, notice_id(notice)):
                await client.get_workflow_handle(notice_id(notice)).result()
        return [alert for alert in self.alerts if alert.saga == possible[0].saga]
