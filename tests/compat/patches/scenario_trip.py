"""The example's trip, with a flight and a room at each supplier."""

import tempfile

from temporalio.client import Client
from temporalio.worker import Worker

from activities.catalogue import ACTIVITIES, TOOLS
from embedded import Stack, environment
from embedded.environment import only
from rescind import RescindPlugin
from tests.compat.released.workers import Handle
from tests.workflows.business import new_trip
from workflows.book_trip import BookTrip

SCENARIOS = {"trip-with-plain-activities": BookTrip}


async def run_scenario(address: str, dsn: str, patch: str) -> Handle:
    plugin = RescindPlugin(TOOLS, ledger=dsn, sweeping=None)
    client = await Client.connect(address, plugins=[plugin], identity="recorder")
    with (
        tempfile.TemporaryDirectory() as directory,
        Stack(directory, ui_port=0) as stack,
        only(environment(stack.description)),
    ):
        async with Worker(client, task_queue=patch, workflows=[BookTrip], activities=ACTIVITIES):
            trip = new_trip("Grand", blind=("Plaza",))
            handle = await client.start_workflow(BookTrip.run, trip, id=patch, task_queue=patch)
            await handle.result()
    return handle
