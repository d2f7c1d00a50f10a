"""The tutorial's worker, written with Temporal's own client and worker."""

import asyncio
import logging
import os
import signal
from concurrent.futures import ThreadPoolExecutor

from temporalio.client import Client
from temporalio.envconfig import ClientConfig
from temporalio.worker import Worker

from rescind import RescindPlugin
from steps import ACTIVITIES
from tickets import SellTicket


async def main() -> None:
    logging.basicConfig(level=logging.INFO)
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)

    plugin = RescindPlugin(
        ledger=os.environ["RESCIND_LEDGER_DSN"],
        strict_sandbox=True,  # keeps every workflow in Temporal's sandbox
    )
    config = ClientConfig.load_client_connect_config()
    config["plugins"] = [plugin]
    client = await Client.connect(**config)
    with ThreadPoolExecutor(max_workers=100) as executor:
        async with Worker(
            client,
            task_queue="tickets",
            workflows=[SellTicket],
            activities=ACTIVITIES,
            activity_executor=executor,
        ):
            await stop.wait()


if __name__ == "__main__":
    asyncio.run(main())
