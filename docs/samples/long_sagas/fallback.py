import asyncio

from temporalio import workflow
from temporalio.worker import Worker

from rescind import RescindPlugin, Saga, StepFailed
from rescind.cli import connect

with workflow.unsafe.imports_passed_through():
    from rooms import RESERVE_ROOM, ReserveRoom, open_hotel


@workflow.defn
class BookWithFallback:
    @workflow.run
    async def run(self, rooms: list[int]) -> None:
        async with Saga() as saga:
            try:
                async with saga.savepoint():
                    for room in rooms:
                        await saga.step(RESERVE_ROOM, ReserveRoom(hotel="grand", room=room))
            except StepFailed:
                await saga.step(RESERVE_ROOM, ReserveRoom(hotel="plaza", room=1))
            await saga.commit()


async def main() -> None:
    client = await connect(plugins=[RescindPlugin([RESERVE_ROOM])])
    async with Worker(client, task_queue="families", workflows=[BookWithFallback]):
        for rooms in ([101, 102], [201, 102]):
            await client.execute_workflow(
                BookWithFallback.run, rooms, id=f"family-{rooms[0]}", task_queue="families"
            )
    for hotel in ("grand", "plaza"):
        with open_hotel(hotel) as db:
            print(hotel, [room for (room,) in db.execute("select room from taken")])


if __name__ == "__main__":
    asyncio.run(main())
