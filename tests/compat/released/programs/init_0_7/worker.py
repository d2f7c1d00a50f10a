"""Process orders until Ctrl-C: `python worker.py`."""

from rescind import RescindPlugin
from rescind.cli import connect, run, serve

from activities import ACTIVITIES
from workflow import PlaceOrder


async def main() -> int:
    """Run a worker on the `orders` task queue."""
    client = await connect(plugins=[RescindPlugin(strict_sandbox=True)])
    return await serve(client, [PlaceOrder], activities=ACTIVITIES, task_queue="orders")


if __name__ == "__main__":
    # Unlike asyncio.run(), run() avoids a rare Temporal SDK crash at interpreter exit.
    run(main())
