"""An agent of the OpenAI Agents SDK whose calls are steps: what it does stands together, or is taken back."""

import os
from datetime import timedelta
from typing import Any

import pytest
from agents import OpenAIProvider
from pydantic_core import to_json
from temporalio.api.common.v1 import Payload
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.openai_agents import ModelActivityParameters, OpenAIAgentsPlugin, OpenAIPayloadConverter
from temporalio.openai_agents import _invoke_model_activity as _asking
from temporalio.worker import Worker

from embedded.scripted_model import Scripted, calls
from rescind import RescindPlugin
from tests.rescind.agents.chat_scenarios import *  # noqa: F403
from tests.rescind.agents.driver import TOOLS, Goal
from tests.rescind.agents.framework_scenarios import *  # noqa: F403
from tests.rescind.agents.openai_workflows import MakeByOpenAI
from tests.rescind.agents.scenarios import *  # noqa: F403  (the tests that each framework has)
from tests.rescind.agents.scenarios import ASKED, DONE, Agent, make
from tests.rescind.sagas import Sagas
from tests.rescind.toy_world import World
from tests.support.app import define_worker

pytestmark = [pytest.mark.release, pytest.mark.usefixtures("worker")]

os.environ["OPENAI_AGENTS_DISABLE_TRACING"] = "1"  # it would send what it did to OpenAI itself


def plugins(ledger_dsn: str) -> list[Any]:
    """The SDK's plugin, and Rescind's."""
    again = RetryPolicy(initial_interval=timedelta(milliseconds=100))
    patience = ModelActivityParameters(start_to_close_timeout=timedelta(minutes=1), retry_policy=again)
    return [
        OpenAIAgentsPlugin(patience, OpenAIProvider(openai_client=ASKED)),
        RescindPlugin(TOOLS, ledger=ledger_dsn, sweeping=None),
    ]


@pytest.fixture(scope="session")
async def client(stack_environment: dict[str, str], ledger_dsn: str, one_model: Scripted) -> Client:
    """A client of an application with agents of the SDK."""
    ASKED.base_url = one_model.url
    return await Client.connect(stack_environment["TEMPORAL_ADDRESS"], plugins=plugins(ledger_dsn))


worker = define_worker(workflows=[MakeByOpenAI], max_cached_workflows=100)
"""One worker, with a cache."""


@pytest.fixture
def agent() -> Agent:
    """The agent that the common tests run."""
    return Agent(MakeByOpenAI.run, "Max turns (3) exceeded", rendered="{'id': 'new'}")


async def test_plugins_the_other_way_round(
    model: Scripted, world: World, sagas: Sagas, stack_environment: dict[str, str], ledger_dsn: str
) -> None:
    """RescindPlugin may come first, too. Each task replays, and the application's hooks still run."""
    swapped = plugins(ledger_dsn)[::-1]
    client = await Client.connect(stack_environment["TEMPORAL_ADDRESS"], plugins=swapped)
    model.answers = [calls(make(world, "a")), DONE]
    async with Worker(client, task_queue="swapped", workflows=[MakeByOpenAI], max_cached_workflows=0):
        handle = await sagas.start(MakeByOpenAI.run, Goal(), task_queue="swapped")
        assert await handle.result() == "done"
    assert await (await handle.describe()).memo_value("hooks") == [1, 1]
    assert list(world.things) == ["a"]


def test_model_input_with_unknown_field_is_decoded_unchanged() -> None:
    """It reaches the model as it is, and so does a text that newer types take for something else."""
    item = {"role": "user", "content": "hi", "to_come": 1}
    payload = Payload(metadata={"encoding": b"json/plain"}, data=to_json({"input": [item]}))
    (read,) = OpenAIPayloadConverter().from_payloads([payload], [_asking.ActivityModelInput])
    assert read["input"] == [item]
