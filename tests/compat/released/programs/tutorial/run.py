"""A worker and two stays: the second wants a room that the first has."""

import asyncio
import uuid

from temporalio.client import Client, WorkflowFailureError
from temporalio.worker import Worker

from embedded import environment, running
from rescind import RescindPlugin
from rooms import RESERVE_ROOM, register
from stay import BookStay, Stay


async def main() -> None:
    stand_ins = running(".rescind")
    assert stand_ins, "start the stand-ins with `make up`"
    settings = environment(stand_ins)
    plugin = RescindPlugin([RESERVE_ROOM], ledger=settings["RESCIND_LEDGER_DSN"])
    client = await Client.connect(settings["TEMPORAL_ADDRESS"], plugins=[plugin])
    async with Worker(client, task_queue="stays", workflows=[BookStay]):
        for rooms in ([101, 102], [201, 102]):
            stay = Stay(hotel="grand", rooms=rooms)
            try:
                booked = await client.execute_workflow(
                    BookStay.run, stay, id=f"stay-{uuid.uuid4()}", task_queue="stays"
                )
                print("booked", booked)
            except WorkflowFailureError as failed:
                print(failed.cause)
    with register("grand") as hotel:
        print("taken:", [room for (room,) in hotel.execute("select room from taken order by room")])


asyncio.run(main())


