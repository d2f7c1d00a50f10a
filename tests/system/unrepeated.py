"""Recognizes and awaits the alert about a compensation that never returned and was not repeated."""

import asyncio

from temporalio.client import Client

from rescind._core.protocol._payloads import Notice, NoticeText
from rescind._core.protocol._system_workflows import notice_id
from rescind._core.worker._workflow_status import describe_workflow_or_none
from rescind.ledger import SagaView
from rescind.reconciliation import Alert
from tests.system.harness import STALL_SECONDS

_PREFIX = "unrepeated-undo/"


def find_unrepeated_effect(alert: Alert) -> str | None:
    """Return the key of the effect that such an alert names, or None for any other alert."""
    steps = [each.key.removeprefix(_PREFIX) for each in alert.questions if each.key.startswith(_PREFIX)]
    return f"{alert.saga}/{steps[0]}" if steps else None


async def wait_for_unrepeated_alerts(client: Client, view: SagaView) -> None:
    """Wait for the delivery of those that the saga's undos have started."""
    saga = view.id.partition("/")[2]
    for row in view.effects:
        text = NoticeText(key=_PREFIX + row.key.removeprefix(f"{saga}/"))
        workflow_id = notice_id(Notice(saga=saga, cause=text))
        if row.undo_try and await describe_workflow_or_none(client, workflow_id):
            await asyncio.wait_for(client.get_workflow_handle(workflow_id).result(), STALL_SECONDS)
