"""The same workflow after it was put into a saga, with its old body for the runs that have begun."""

from temporalio import workflow

from rescind import Saga
from tests.rescind.adapters.stays_by_hand import Stay


@workflow.defn(name="Stay")
class StayNow(Stay):
    """In a saga, but for the runs that have begun without one."""

    @workflow.run
    async def run(self, guest: str) -> int:
        if workflow.patched("in-a-saga"):
            async with Saga() as saga:
                payment = await self.stay(guest)
                await saga.commit()
            return payment
        return await self.stay_by_hand(guest)
