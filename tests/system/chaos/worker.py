"""A worker process as in docs/deployment.md, with the real timings: `python -m tests.system.chaos.worker SAGA`."""

import asyncio
import logging
import os
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

from temporalio.client import Client
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind.reconciliation import Alert
from tests.system.chaos import by_hand, steps
from tests.system.chaos.providers import record_alert
from tests.system.chaos.with_rescind import OrderWithRescind


class _AlertChannel:
    name = "file"

    async def send(self, alert: Alert) -> None:
        if not alert.number:  # an all-clear
            return
        causes = [f"{line.how}: {line.step.partition('#')[0]}" for line in alert.effects]
        causes += [finding.key.partition("/")[0] for finding in alert.questions]
        record_alert(alert.reference if alert.saga else None, causes, alert.text)


async def run_worker(saga: str) -> None:
    """Run the saga `rescind` or `by-hand` until SIGTERM."""
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    if saga == "rescind":
        plugins = [RescindPlugin([steps.SET_ADDRESS], alerts=[_AlertChannel()], strict_sandbox=True)]
        options = {"workflows": [OrderWithRescind], "activities": steps.ACTIVITIES}
    else:
        plugins = []
        options = {"workflows": [by_hand.OrderByHand], "activities": by_hand.ACTIVITIES}
        options["graceful_shutdown_timeout"] = timedelta(seconds=20)
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=plugins)
    with ThreadPoolExecutor(max_workers=100) as executor:
        async with Worker(client, task_queue="orders", activity_executor=executor, **options):
            logging.getLogger(__name__).info("worker started")
            await stopping.wait()


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s %(message)s")
    asyncio.run(run_worker(sys.argv[1]))
