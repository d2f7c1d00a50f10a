import asyncio, sys, uuid
from temporalio.client import Client, WorkflowFailureError
from temporalio.worker import Worker
from embedded import environment, running
from rescind import RescindPlugin
from rooms import RESERVE_ROOM, ask
from stay import BookStay

async def main():
    settings = environment(running(".rescind"))
    plugin = RescindPlugin([RESERVE_ROOM], ledger=settings["RESCIND_LEDGER_DSN"], sweeping=None)
    client = await Client.connect(settings["TEMPORAL_ADDRESS"], plugins=[plugin])
    async with Worker(client, task_queue="readme", workflows=[BookStay]):
        for rooms in ([101, 102], [201, 102]):
            try:
                print(await client.execute_workflow(BookStay.run, rooms, id=str(uuid.uuid4()), task_queue="readme"))
            except WorkflowFailureError as failed:
                print(failed.cause.type)
    print(ask("select room from taken order by room"))

asyncio.run(main())
