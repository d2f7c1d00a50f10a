"""A saga that commits while a step that it has cancelled is still running."""

import asyncio

from temporalio import workflow

with workflow.unsafe.imports_passed_through():
    from rescind import Saga
    from tests.rescind.toy_world import MAKE_DEDUPLICATED, MakeThing


@workflow.defn
class CancelLoser:
    """Cancels a step as soon as it is scheduled."""

    @workflow.run
    async def run(self, patch: str) -> None:
        async with Saga() as saga:
            loser = asyncio.create_task(saga.step(MAKE_DEDUPLICATED, MakeThing(world=patch, name="loser")))
            await workflow.wait_condition(lambda: True)
            loser.cancel()
            await saga.commit()


SCENARIOS = {"rescind-undoes-cancelled-steps": CancelLoser}
TOOLS = [MAKE_DEDUPLICATED]
