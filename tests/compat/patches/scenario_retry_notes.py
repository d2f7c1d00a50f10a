"""A step waits for a worker that has it, until its workflow gives up."""

import asyncio
from contextlib import suppress
from datetime import timedelta

from temporalio import activity, workflow

from rescind import Saga, undoable
from tests.compat.keywords import new_keywords


@activity.defn
async def rent_locker() -> None: ...


@activity.defn
async def return_locker() -> None: ...


@activity.defn
async def count_lockers() -> None: ...


undoable(rent_locker, undo=return_locker, idempotent=True, **new_keywords(creates=True, undo_idempotent=True))


@workflow.defn(sandboxed=False)
class RentLocker:
    """Calls a step that its worker lacks."""

    @workflow.run
    async def run(self, _: str) -> None:
        with suppress(TimeoutError):
            async with Saga(), asyncio.timeout(3):
                await workflow.execute_activity(rent_locker, start_to_close_timeout=timedelta(seconds=10))


SCENARIOS = {"rescind-notes-retries": RentLocker}
ACTIVITIES = [count_lockers]
