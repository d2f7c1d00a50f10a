"""Recognizes and awaits the alerts that a worker sends about one step."""

import asyncio
import itertools

from temporalio.client import Client

from rescind._core.ledger._views import SagaView
from rescind._core.protocol._payloads import Notice, NoticeText
from rescind._core.protocol._system_workflows import notice_id
from rescind._core.temporal_reads._workflow_status import describe_workflow_or_none
from rescind.reconciliation import Alert
from tests.system.harness import STALL_SECONDS

UNREPEATED_UNDO, UNGUARDED_REPEAT = "unrepeated-undo/", "unguarded-repeat/"
ADOPTIONS = "overruled-error/", "unanswered-calls/"
"""A step has succeeded with its lookup's result, after an error or after several lost responses."""


def find_named_effect(alert: Alert, *causes: str) -> str | None:
    """Return the key of the effect that an alert with one of these causes names, or None for any other alert."""
    steps = [each.key.partition("/")[2] for each in alert.questions if each.key.startswith(causes)]
    return f"{alert.saga}/{steps[0]}" if steps else None


async def wait_for_step_notices(client: Client, view: SagaView, *causes: str) -> None:
    """Wait for the delivery of those that the saga's steps have started."""
    saga = view.id.partition("/")[2]
    for row, cause in itertools.product(view.effects, causes):
        text = NoticeText(key=cause + row.key.removeprefix(f"{saga}/"))
        workflow_id = notice_id(Notice(saga=saga, cause=text))
        can_exist = row.undo_try or cause in ADOPTIONS
        if can_exist and await describe_workflow_or_none(client, workflow_id):
            await asyncio.wait_for(client.get_workflow_handle(workflow_id).result(), STALL_SECONDS)
