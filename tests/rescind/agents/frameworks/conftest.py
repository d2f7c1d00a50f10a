"""The agent of each framework, with its client and worker. A test chooses the frameworks with `run_on`."""

import functools
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import pytest
from agents import OpenAIProvider
from pydantic_ai.durable_exec.temporal import PydanticAIPlugin
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.langgraph import LangGraphPlugin
from temporalio.openai_agents import ModelActivityParameters, OpenAIAgentsPlugin
from temporalio.worker import Worker

from embedded.scripted_model import Scripted
from rescind import RescindPlugin
from rescind.planner import planner_activities
from tests.rescind.agents.agent_workflows import MakeByAgent
from tests.rescind.agents.driver import TOOLS
from tests.rescind.agents.graph_workflows import MakeByChain, MakeByGraph, ask, ask_model, new_graphs
from tests.rescind.agents.loop_workflows import MakeByLoop
from tests.rescind.agents.openai_workflows import MakeByOpenAI
from tests.rescind.agents.scenarios import ASKED
from tests.rescind.conftest import NewWorker
from tests.support.sdk_limits import long_deadlock_limit


@dataclass(frozen=True)
class Agent:
    """An agent of a framework, in a workflow that commits what it did.

    Attributes:
        workflows: The agent's workflow, and any others that its worker runs.
        plugins: Creates the framework's Temporal plugins.
        too_many: What the framework says of a model that never ends.
        activities: The activities that query the model, unless a plugin adds them.
        rendered: How the framework shows the model the result `{"id": "new"}`.
    """

    workflows: tuple[Any, ...]
    plugins: Callable[[], list[Any]]
    too_many: str
    activities: tuple[Any, ...] = ()
    rendered: str = '{"id":"new"}'

    @property
    def run(self) -> Any:
        return self.workflows[0].run


_OPENAI_ACTIVITY = ModelActivityParameters(
    start_to_close_timeout=timedelta(minutes=1),
    retry_policy=RetryPolicy(initial_interval=timedelta(milliseconds=100)),
)
AGENTS = {
    "loop": Agent((MakeByLoop,), list, "within 3 model requests", tuple(planner_activities(TOOLS))),
    "pydantic-ai": Agent((MakeByAgent,), lambda: [PydanticAIPlugin()], "request_limit of 3"),
    "openai": Agent(
        (MakeByOpenAI,),
        lambda: [OpenAIAgentsPlugin(_OPENAI_ACTIVITY, OpenAIProvider(openai_client=ASKED))],
        "Max turns (3) exceeded",
        rendered="{'id': 'new'}",
    ),
    "langgraph": Agent(
        (MakeByGraph, MakeByChain),
        functools.cache(lambda: [LangGraphPlugin(graphs=new_graphs())]),
        "Recursion limit of 6 reached",
        (ask_model,),
        rendered='{"id": "new"}',
    ),
}
THIRD_PARTY = [name for name in AGENTS if name != "loop"]


def run_on(*names: str) -> pytest.MarkDecorator:
    """Run a test with the agent of each of these frameworks."""
    return pytest.mark.parametrize("agent", names, indirect=True)


def run_on_one_of(*names: str) -> pytest.MarkDecorator:
    """Run a test of code that the frameworks share on the first of them, or on all with RESCIND_SOAK."""
    return run_on(*(names if os.environ.get("RESCIND_SOAK") else names[:1]))


@pytest.fixture
def agent(request: pytest.FixtureRequest) -> Agent:
    return AGENTS[request.param]


@pytest.fixture(scope="module")
async def connect_agent(
    stack_environment: dict[str, str], ledger_dsn: str, one_model: Scripted
) -> AsyncIterator[Callable[[Agent], Awaitable[Client]]]:
    """Return one client for each framework, whose system worker keeps running between the tests.

    A stopped one leaves its workflows to the garbage collector. If one is collected during a workflow task, Temporal's
    LangGraph interceptor unregisters that task's graphs.
    """
    ASKED.base_url = one_model.url
    ask(one_model.url)
    clients: dict[Agent, Client] = {}
    async with AsyncExitStack() as stack:

        async def connect(agent: Agent) -> Client:
            if agent not in clients:
                plugins = [*agent.plugins(), RescindPlugin(TOOLS, ledger=ledger_dsn, sweeping=None)]
                clients[agent] = await Client.connect(stack_environment["TEMPORAL_ADDRESS"], plugins=plugins)
                idle = Worker(clients[agent], task_queue=f"idle-{len(clients)}", activities=[ask_model])
                await stack.enter_async_context(idle)
            return clients[agent]

        yield connect


@pytest.fixture
async def client(agent: Agent, connect_agent: Callable[[Agent], Awaitable[Client]]) -> Client:
    return await connect_agent(agent)


@pytest.fixture(autouse=True)
async def worker(
    agent: Agent, new_worker: NewWorker, request: pytest.FixtureRequest
) -> AsyncIterator[Worker]:
    """The agent's worker. Replays are slow, so it has a workflow cache unless the test sets the size."""
    async with new_worker(
        workflows=agent.workflows,
        activities=agent.activities,
        max_cached_workflows=getattr(request, "param", 100),
    ) as running:
        yield running


@pytest.fixture(scope="module", autouse=True)
def slow_schemas() -> Iterator[None]:
    """Pydantic AI's converter builds large schemas inside workflow tasks, which on a busy machine takes seconds."""
    with long_deadlock_limit():
        yield
