from rescind import RescindPlugin
from rescind.cli import connect, run, serve

from steps import ACTIVITIES
from tickets import SellTicket


async def main() -> int:
    client = await connect(plugins=[RescindPlugin()])
    return await serve(client, [SellTicket], activities=ACTIVITIES, task_queue="tickets")


run(main())
