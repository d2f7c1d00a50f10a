"""A block without steps fails in a process that declares no `undoable` activity."""

from datetime import timedelta

from temporalio import workflow
from temporalio.client import Client
from temporalio.worker import Worker

from rescind import RescindPlugin, Saga, SagaUndone
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES


@workflow.defn
class CatchBeforeFirstDeclaration:
    """Replays only if it still gets `SagaUndone` once activities are declared."""

    @workflow.run
    async def run(self, patch: str) -> None:
        try:
            async with Saga():
                timeout = timedelta(seconds=1)
                await workflow.execute_activity(
                    patch, task_queue="unserved", schedule_to_close_timeout=timeout
                )
        except SagaUndone:
            await workflow.sleep(0.01)


SCENARIOS = {"rescind-no-declarations": CatchBeforeFirstDeclaration}


async def run_scenario(address, dsn, patch):

    declared = dict(UNDOABLE_ACTIVITIES)
    UNDOABLE_ACTIVITIES.clear()
    client = await Client.connect(
        address, identity="worker", plugins=[RescindPlugin(ledger=dsn, sweeping=None)]
    )
    async with Worker(client, task_queue=patch, workflows=[CatchBeforeFirstDeclaration]):
        handle = await client.start_workflow(
            CatchBeforeFirstDeclaration.run, patch, id=patch, task_queue=patch
        )
        await handle.result()
    UNDOABLE_ACTIVITIES.update(declared)
    return handle
