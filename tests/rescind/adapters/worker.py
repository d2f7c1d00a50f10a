"""A worker of the congress in a process of its own, which a provider may kill."""

import asyncio
import logging
import os
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

from temporalio.client import Client
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind._core.recovery._sweep_workflow import Sweeping
from tests.rescind.adapters.congress import ACTIVITIES, InviteByHand, Lodge
from tests.rescind.adapters.converted import Invite


async def main() -> None:
    """Work until the end."""
    logging.disable(logging.CRITICAL)
    plugin = RescindPlugin(
        ledger=os.environ["RESCIND_LEDGER_DSN"], sweeping=Sweeping(every=timedelta(seconds=2))
    )
    client = await Client.connect(
        os.environ["TEMPORAL_ADDRESS"], namespace=os.environ["TEMPORAL_NAMESPACE"], plugins=[plugin]
    )
    await Worker(
        client,
        task_queue="congress",
        workflows=[Invite, InviteByHand, Lodge],
        activities=ACTIVITIES,
        activity_executor=ThreadPoolExecutor(40),
        max_concurrent_activities=40,
    ).run()


if __name__ == "__main__":
    asyncio.run(main())
