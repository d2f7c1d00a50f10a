from temporalio import workflow

from rescind import Saga

with workflow.unsafe.imports_passed_through():
    from rooms import RESERVE_ROOM, ReserveRoom


@workflow.defn
class BookStay:
    @workflow.run
    async def run(self, rooms: list[int]) -> None:
        async with Saga(locks=[f"grand/{room}" for room in rooms]) as saga:
            for room in rooms:
                await saga.step(RESERVE_ROOM, ReserveRoom(hotel="grand", room=room))
            await saga.commit()


