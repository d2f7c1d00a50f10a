"""The sweeper beside the model's sagas: it looks all the time, and is slow to ask."""

import asyncio
import random
from collections.abc import AsyncGenerator, Generator
from contextlib import asynccontextmanager, contextmanager
from unittest.mock import patch

from temporalio.client import Client

from rescind.recovery._sweep_workflow import Sweeping
from rescind.worker import _workflow_status
from rescind.worker._workflow_status import OwnerWorkflowStatus, describe_saga_owner
from tests.rescind.recovery.conftest import look_once
from tests.rescind.sagas import Sagas

SLOW = 0.3
"""Seconds that the sweeper takes at most to ask Temporal for one saga: sagas seal and complete in that time."""


@contextmanager
def slow_to_ask() -> Generator[None]:
    """The sweeper of this process takes its time between its page and what Temporal says of each saga of it."""

    async def slow(client: Client, *args, **options) -> OwnerWorkflowStatus:
        await asyncio.sleep(random.uniform(0, SLOW))
        return await describe_saga_owner(client, *args, **options)

    with patch.object(_workflow_status, "describe_saga_owner", slow):
        yield


@asynccontextmanager
async def sweeping(sagas: Sagas) -> AsyncGenerator[None]:
    """The sweeper looks again and again meanwhile, at a world that goes on while it does."""

    async def look() -> None:
        while True:
            await look_once(sagas.client, sagas.task_queue, Sweeping(limit=5000))
            await asyncio.sleep(0.5)

    with slow_to_ask():
        async with asyncio.TaskGroup() as group:
            looking = group.create_task(look())
            yield
            looking.cancel()
