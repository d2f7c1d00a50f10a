"""Blocks that continue after their final commit, or after another task has rolled them back."""

import asyncio
from datetime import timedelta

from temporalio import activity, workflow

with workflow.unsafe.imports_passed_through():
    from rescind import Saga
    from tests.rescind.toy_world import MAKE_DEDUPLICATED, MakeThing


@activity.defn
async def ship_parcel() -> None:
    """Has no undo."""


@workflow.defn
class ShipAfterCommit:
    """Calls an activity between its final commit and the end of the block."""

    @workflow.run
    async def run(self, patch: str) -> None:
        async with Saga() as saga:
            await saga.step(MAKE_DEDUPLICATED, MakeThing(world=patch, name="payment"))
            await saga.commit(final=True)
            await workflow.execute_activity(ship_parcel, start_to_close_timeout=timedelta(seconds=60))


@workflow.defn
class ShipAfterRollback:
    """Calls an activity after another task's rollback."""

    @workflow.run
    async def run(self, patch: str) -> None:
        async with Saga() as saga:
            await saga.step(MAKE_DEDUPLICATED, MakeThing(world=patch, name="payment"))
            await asyncio.create_task(saga.rollback())
            await workflow.execute_activity(ship_parcel, start_to_close_timeout=timedelta(seconds=60))


SCENARIOS = {"rescind-holds-final-commit": ShipAfterCommit, "rescind-reports-late-calls": ShipAfterRollback}
TOOLS = [MAKE_DEDUPLICATED]
ACTIVITIES = [ship_parcel]
