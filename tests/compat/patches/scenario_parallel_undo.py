"""Concurrent steps that are undone concurrently, first by a savepoint and then by the saga."""

import asyncio
from contextlib import suppress

from temporalio import workflow
from temporalio.exceptions import ApplicationError

with workflow.unsafe.imports_passed_through():
    from rescind import Saga
    from tests.rescind.toy_world import MAKE_DEDUPLICATED, MakeThing


@workflow.defn
class UndoInParallel:
    """Fails, because it does not commit."""

    @workflow.run
    async def run(self, patch: str) -> None:
        async def make_things(saga: Saga, names: str) -> None:
            await asyncio.gather(
                *(saga.step(MAKE_DEDUPLICATED, MakeThing(world=patch, name=name)) for name in names)
            )

        async with Saga(parallel_undo=True) as saga:
            await make_things(saga, "ab")
            with suppress(ApplicationError):
                async with saga.savepoint():
                    await make_things(saga, "cd")
                    raise ApplicationError("try something else")
            await make_things(saga, "ef")


SCENARIOS = {"rescind-parallel-undo": UndoInParallel}
TOOLS = [MAKE_DEDUPLICATED]
