"""Workflows that were begun by hand go on so, while new ones have a saga."""

from collections.abc import Callable
from typing import Any

import pytest
from temporalio.client import Client, WorkflowFailureError
from temporalio.worker import Worker

from rescind.ledger import Ledger
from tests.rescind.adapters import providers
from tests.rescind.adapters.congress import book_room, cancel_room, charge, refund
from tests.rescind.adapters.stays import StayNow
from tests.rescind.adapters.stays_by_hand import StayBefore
from tests.rescind.sagas import Sagas, eventually


@pytest.mark.release
async def test_workflow_started_before_conversion_finishes_without_saga(
    congress: Client, ledger: Ledger, new_guest: Callable[[], str]
) -> None:
    """Begun on a worker without the plugin it ends as it would have there; the ledger knows only the new one."""
    old, new = new_guest(), new_guest()
    sagas = Sagas(congress, ledger, f"stays-{old}")
    plain = await Client.connect(congress.service_client.config.target_host)
    options: dict[str, Any] = {
        "task_queue": sagas.task_queue,
        "activities": [charge, refund, book_room, cancel_room],
        "max_cached_workflows": 0,
    }
    for guest in (old, new):
        providers.plan(guest, "room", "decline")
    async with Worker(plain, workflows=[StayBefore], **options):
        running = await plain.start_workflow("Stay", old, id=old, task_queue=sagas.task_queue)
        await eventually(lambda: providers.stands(old) == ["payment"])
    async with Worker(congress, workflows=[StayNow], **options):
        begun = await congress.start_workflow("Stay", new, id=new, task_queue=sagas.task_queue)
        for each in (running, begun):
            await each.signal("arrive")
            with pytest.raises(WorkflowFailureError):
                await each.result()
    assert providers.stands(old) == providers.stands(new) == []
    assert await ledger.show(await sagas.saga_id(running)) is None
    assert await sagas.states(begun) == ["undone", "undone"]


async def test_worker_without_plugin_fails_validation_and_names_plugin(congress: Client) -> None:
    """It does not start, and says what is missing."""
    plain = await Client.connect(congress.service_client.config.target_host)
    with pytest.raises(RuntimeError, match="Failed validating workflow Stay") as failed:
        Worker(plain, task_queue="nobody", workflows=[StayNow])
    assert "its client has no RescindPlugin" in str(failed.value.__cause__)
