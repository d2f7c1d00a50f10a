"""A stay in two rooms: both, or none."""

from pydantic import BaseModel
from temporalio import workflow

from rescind import Saga

with workflow.unsafe.imports_passed_through():
    from rooms import RESERVE_ROOM, ReserveRoom


class Stay(BaseModel):
    """Where to stay, and in which rooms."""

    hotel: str
    rooms: list[int]


@workflow.defn
class BookStay:
    """Reserve every room, or none."""

    @workflow.run
    async def run(self, stay: Stay) -> list[int]:
        """Leaving the block without a commit gives every room back."""
        async with Saga() as saga:
            rooms = [
                await saga.step(RESERVE_ROOM, ReserveRoom(hotel=stay.hotel, room=room)) for room in stay.rooms
            ]
            await saga.commit()
        return [room.room for room in rooms]


