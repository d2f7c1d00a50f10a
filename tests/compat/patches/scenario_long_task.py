"""A workflow whose quick steps take longer than one workflow task may."""

import asyncio
from datetime import timedelta

from temporalio import activity, workflow

from rescind import Saga, undoable
from tests.compat.keywords import new_keywords


@activity.defn
async def print_note(seconds: float) -> None:
    await asyncio.sleep(seconds)


@activity.defn
async def shred_note(seconds: float) -> None: ...


undoable(print_note, undo=shred_note, idempotent=True, **new_keywords(creates=True, undo_idempotent=True))


@workflow.defn
class PrintSlowly:
    """Use up the time of a workflow task twice, with another step after each."""

    @workflow.run
    async def run(self, _patch: str) -> None:
        async with Saga() as saga:
            for seconds in (1.1, 0.0, 1.2, 0.1):
                await workflow.execute_local_activity(
                    print_note, seconds, start_to_close_timeout=timedelta(seconds=5)
                )
            await saga.commit(final=True)


SCENARIOS = {
    "rescind-ends-quick-task-with-step": PrintSlowly,
    "rescind-commits-quick-steps-locally": PrintSlowly,
}
ACTIVITIES = [print_note, shred_note]
