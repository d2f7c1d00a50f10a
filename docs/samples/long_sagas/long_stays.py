"""Books rooms in keyed sagas, in child sagas and across continue-as-new, with the files of "Write a tool"."""

from temporalio import workflow

from rescind import Saga
from stay import BookStay

with workflow.unsafe.imports_passed_through():
    from rooms import RESERVE_ROOM, ReserveRoom


@workflow.defn
class FrontDesk:
    @workflow.run
    async def run(self) -> None:
        await workflow.wait_condition(
            lambda: workflow.info().is_continue_as_new_suggested() and workflow.all_handlers_finished()
        )
        workflow.continue_as_new()

    @workflow.update
    async def book(self, booking: str, rooms: list[int]) -> None:
        async with Saga(key=booking) as saga:
            for room in rooms:
                await saga.step(RESERVE_ROOM, ReserveRoom(hotel="grand", room=room))
            await saga.commit()


@workflow.defn
class BookGroup:
    @workflow.run
    async def run(self, families: list[list[int]]) -> None:
        async with Saga() as saga:
            for rooms in families:
                await saga.child(BookStay.run, rooms)
            await saga.commit()


@workflow.defn
class BookInBatches:
    @workflow.run
    async def run(self, batches: list[list[int]]) -> None:
        async with Saga() as saga:
            for room in batches[0]:
                await saga.step(RESERVE_ROOM, ReserveRoom(hotel="grand", room=room))
            if batches[1:]:
                workflow.continue_as_new(batches[1:])
            await saga.commit()
