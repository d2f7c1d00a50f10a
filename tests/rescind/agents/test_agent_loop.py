"""The shared scenarios with the built-in loop."""

from collections.abc import AsyncIterator

import pytest
from temporalio.worker import Worker

from rescind.planner import planner_activities
from tests.rescind.agents.chat_scenarios import *  # noqa: F403
from tests.rescind.agents.driver import TOOLS
from tests.rescind.agents.loop_workflows import MakeByLoop
from tests.rescind.agents.scenarios import *  # noqa: F403
from tests.rescind.agents.scenarios import Agent
from tests.rescind.conftest import NewWorker
from tests.support.app import define_client

pytestmark = [pytest.mark.release, pytest.mark.usefixtures("worker")]


client = define_client(TOOLS, scope="session")


@pytest.fixture
async def worker(new_worker: NewWorker) -> AsyncIterator[Worker]:
    activities = planner_activities(TOOLS)
    async with new_worker(workflows=[MakeByLoop], activities=activities, max_cached_workflows=100) as running:
        yield running


@pytest.fixture
def agent() -> Agent:
    return Agent(MakeByLoop.run, "within 3 model requests")
