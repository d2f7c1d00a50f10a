import asyncio
from uuid import uuid4

from temporalio.client import WorkflowFailureError
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind.cli import connect
from rooms import RESERVE_ROOM, open_hotel
from stay import BookStay


async def main() -> None:
    client = await connect(plugins=[RescindPlugin([RESERVE_ROOM])])
    async with Worker(client, task_queue="stays", workflows=[BookStay]):
        for rooms in ([101, 102], [201, 102]):
            try:
                await client.execute_workflow(BookStay.run, rooms, id=f"stay-{uuid4()}", task_queue="stays")
                print("booked", rooms)
            except WorkflowFailureError as error:
                print(error.cause)
    with open_hotel("grand") as db:
        print("taken:", [room for (room,) in db.execute("select room from taken order by room")])


asyncio.run(main())
