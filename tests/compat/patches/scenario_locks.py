"""A saga with a declared lock, and a second one whose step is blocked by it."""

from datetime import timedelta

from temporalio import workflow

with workflow.unsafe.imports_passed_through():
    from rescind import Saga
    from tests.rescind.worker.isolation import club


@workflow.defn
class ContendForLock:
    """Fails, because the inner saga does not get the lock."""

    @workflow.run
    async def run(self, patch: str) -> None:
        async with (
            Saga(key="holder", locks=[f"club/{patch}"]),
            Saga(key="waiter", lock_timeout=timedelta(0)) as waiter,
        ):
            await waiter.step(club.TOOLS["locked"], club.Update(member=patch, value="gold"))


SCENARIOS = dict.fromkeys(["rescind-locks", "rescind-step-waits"], ContendForLock)
TOOLS = [club.TOOLS["locked"]]
