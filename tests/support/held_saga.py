"""Runs a saga that stays in its second step until it is released: `python -m tests.support.held_saga ID FILE`.

The step returns once FILE exists. No timeout ends it first, however long a test takes to look at the saga.
"""

import asyncio
import os
import sys
from datetime import timedelta
from pathlib import Path

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import Worker

from rescind import RescindPlugin, Saga, undoable

LIMIT = timedelta(minutes=10)


@activity.defn
async def release_seat(seat: str) -> None:
    pass


@activity.defn
async def reserve_seat(seat: str) -> None:
    pass


@activity.defn
async def forget_file(path: str) -> None:
    pass


@activity.defn
async def wait_for_file(path: str) -> None:
    print("the second step is running", flush=True)  # noqa: T201  (the test waits for it)
    while not await asyncio.to_thread(Path(path).exists):  # noqa: ASYNC110  (another process creates it)
        await asyncio.sleep(0.1)


@workflow.defn(sandboxed=False)
class HeldSaga:
    """Reserves a seat, then waits for the file."""

    @workflow.run
    async def run(self, path: str) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(reserve_seat, "12A", start_to_close_timeout=LIMIT)
            await workflow.execute_activity(wait_for_file, path, start_to_close_timeout=LIMIT)
            await saga.commit()


async def main(workflow_id: str, path: str) -> None:
    steps = [
        undoable(reserve_seat, undo=release_seat, idempotent=True, undo_idempotent=True, creates=True),
        undoable(wait_for_file, undo=forget_file, idempotent=True, undo_idempotent=True, creates=True),
    ]
    plugin = RescindPlugin(steps, ledger=os.environ["RESCIND_LEDGER_DSN"], sweeping=None)
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=[plugin])
    async with Worker(client, task_queue=workflow_id, workflows=[HeldSaga]):
        await client.execute_workflow(HeldSaga.run, path, id=workflow_id, task_queue=workflow_id)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
