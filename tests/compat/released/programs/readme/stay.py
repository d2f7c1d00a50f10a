from temporalio import workflow

from rescind import Saga

with workflow.unsafe.imports_passed_through():
    from rooms import RESERVE_ROOM, ReserveRoom


@workflow.defn
class BookStay:
    @workflow.run
    async def run(self, rooms: list[int]) -> list[int]:
        async with Saga() as saga:  # leaving without a commit undoes every step
            booked = [await saga.step(RESERVE_ROOM, ReserveRoom(room=room)) for room in rooms]
            await saga.commit()
        return [reservation.room for reservation in booked]


