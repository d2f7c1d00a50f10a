"""An operator's retry fails while its reconciliation reads the ledger, which does not list a step during its retry."""

import asyncio
import itertools
from datetime import timedelta
from unittest import mock

from temporalio import activity, workflow
from temporalio.client import Client, WorkflowHandle
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

with workflow.unsafe.imports_passed_through():
    from rescind import RescindPlugin, Saga, undoable
    from rescind.ledger import Ledger
    from tests.compat.patches.before.stage import (
        get_reconciliation,
        refresh_and_terminate,
        wait_for_end,
        wait_for_event,
    )

UNDO_CALLS = itertools.count()
RETRY_BEGAN, LEDGER_WAS_READ = asyncio.Event(), asyncio.Event()


@activity.defn
async def rent_locker() -> None:
    pass


@activity.defn
async def return_locker() -> None:
    if next(UNDO_CALLS):
        RETRY_BEGAN.set()
        await LEDGER_WAS_READ.wait()
    raise ApplicationError("the locker is not empty", non_retryable=True)


undoable(rent_locker, undo=return_locker, idempotent=True, creates=True, undo_idempotent=True)


@workflow.defn
class ReturnFullLocker:
    """Leaves a stuck step."""

    @workflow.run
    async def run(self, _patch: str) -> None:
        async with Saga():
            await workflow.execute_activity(rent_locker, start_to_close_timeout=timedelta(seconds=10))
            raise ApplicationError("declined")


SCENARIOS = {"rescind-rereads-after-failed-retry": ReturnFullLocker}
ACTIVITIES = [rent_locker, return_locker]


async def retry_during_read(client: Client, handle: WorkflowHandle) -> WorkflowHandle:
    reconciliation = get_reconciliation(client, await wait_for_end(client, handle))
    await wait_for_event(reconciliation, "TIMER_STARTED")
    retry = asyncio.create_task(
        reconciliation.execute_update("retry", {"step": "rent_locker#1", "who": "anna"})
    )
    await RETRY_BEGAN.wait()
    open_effects = Ledger.open_effects

    async def answer_after_retry(*arguments, **options):
        saga = await open_effects(*arguments, **options)
        LEDGER_WAS_READ.set()
        await retry
        return saga

    with mock.patch.object(Ledger, "open_effects", answer_after_retry):
        await reconciliation.signal("look_again")
        await retry
    return await refresh_and_terminate(reconciliation, 2)


async def run_scenario(address: str, dsn: str, patch: str) -> WorkflowHandle:
    plugin = RescindPlugin(ledger=dsn, sweeping=None)
    client = await Client.connect(address, plugins=[plugin], identity="recorder")
    async with Worker(client, task_queue=patch, workflows=[ReturnFullLocker], activities=ACTIVITIES):
        handle = await client.start_workflow(ReturnFullLocker.run, patch, id=patch, task_queue=patch)
        return await retry_during_read(client, handle)
