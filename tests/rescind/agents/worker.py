"""A worker of Rescind's agent in a process of its own: `worker.py QUEUE`, with the worlds at RESCIND_MODEL_WORLDS."""

import asyncio
import os
import sys

from temporalio.client import Client
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind.agents import RunAgent
from rescind.planner import planner_activities
from tests.rescind import toy_world
from tests.rescind.toy_world import TOOLS
from tests.system.model.remote_state import FarWorlds


async def work(queue: str) -> None:
    """Work until the process is killed."""
    toy_world.WORLDS = FarWorlds(os.environ["RESCIND_MODEL_WORLDS"])
    plugin = RescindPlugin(TOOLS, ledger=os.environ["RESCIND_LEDGER_DSN"], sweeping=None)
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=[plugin])
    await Worker(client, task_queue=queue, workflows=[RunAgent], activities=planner_activities(TOOLS)).run()


if __name__ == "__main__":
    asyncio.run(work(sys.argv[1]))
