"""A model's calls to the application's own tool functions are checked like those to an adapter's tools."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import Annotated, Any

import agents
import pytest
from langchain.agents import create_agent
from langchain.tools import ToolRuntime
from langchain_core.tools import tool
from pydantic_ai import Tool
from pydantic_ai.durable_exec.temporal import PydanticAIWorkflow
from pydantic_ai.toolsets import FunctionToolset
from temporalio import activity, workflow

from embedded.scripted_model import Raw, Scripted, calls
from rescind import Saga
from rescind.agents import AgentCalls, AgentOutcome
from rescind.agents.langgraph import run_graph
from rescind.tools.money import WHOLE
from tests.rescind.agents.agent_workflows import maker
from tests.rescind.agents.driver import TOOLS
from tests.rescind.agents.frameworks.conftest import THIRD_PARTY, Agent, run_on
from tests.rescind.agents.graph_workflows import ActivityChatModel
from tests.rescind.agents.scenarios import DONE
from tests.rescind.conftest import NewWorker
from tests.rescind.sagas import Sagas
from tests.rescind.toy_world import World

type Functions = list[Callable[..., Any]]


@dataclass
class Tip:
    """A misspelt `times` leaves the default."""

    cents: Annotated[int, WHOLE]
    times: int = 1


@activity.defn
async def read_menu() -> str:
    return "coffee"


async def run_openai(functions: Functions) -> None:
    tools = [agents.function_tool(each) for each in functions]
    agent = agents.Agent(name="a", model="scripted", tools=tools, output_type=AgentOutcome)
    await agents.Runner.run(agent, "go")


async def run_pydantic_ai(functions: Functions) -> None:
    tools = [Tool(each, durable=False) for each in functions]
    await maker.run("go", toolsets=[FunctionToolset(tools, id="own")])


async def run_langchain(functions: Functions) -> None:
    pay, *others = functions

    @tool("pay")
    async def pay_in_state(runtime: ToolRuntime, tip: Tip, share: int | float = 1) -> str:  # noqa: PYI041
        """Pay, with an argument that the model does not see."""
        return await pay(tip, share)

    tools = [pay_in_state, *map(tool, others)]
    await run_graph(create_agent(ActivityChatModel(), tools=tools, response_format=AgentOutcome), "go")


RUNNERS = {"openai": run_openai, "pydantic-ai": run_pydantic_ai, "langgraph": run_langchain}


@workflow.defn(sandboxed=False)
class TipThroughFunctions(PydanticAIWorkflow):
    """Runs an agent without an adapter's tools, and returns the calls that have no undo."""

    __pydantic_ai_agents__ = [maker]  # noqa: RUF012  (pydantic-ai reads it so)

    @workflow.run
    async def run(self, framework: str, world: str, runs: int, reads: list[str]) -> list[str]:
        async def pay(tip: Tip, share: int | float = 1) -> str:  # noqa: PYI041
            """Read the menu, and make one equal step for each of `times`."""
            await look()
            for _ in range(tip.times):
                await steps.call("activity-give_tip", {"world": world, "gift": int(tip.cents * share)})
            return "paid"

        async def pay_flat(tip: Tip) -> str:
            """Pay. pydantic-ai shows the model the fields of the only parameter."""
            return await pay(tip)

        async def thank(name: str) -> str:
            """Send a card."""
            return await steps.call_or_error_text("activity-send_card", {"world": world, "name": name})

        async def look() -> str:
            """Read the menu."""
            return await workflow.execute_activity(read_menu, start_to_close_timeout=timedelta(minutes=1))

        async with Saga(read_only_calls=reads) as saga:
            steps = AgentCalls(saga, TOOLS)
            for _ in range(runs):
                await RUNNERS[framework]([pay, pay_flat, thank, look])
            AgentOutcome(success=True, summary="").require_success()
            await saga.commit()
        return list(saga.report().beside)


@pytest.fixture
async def worker(agent: Agent, new_worker: NewWorker) -> Any:
    activities = [*agent.activities, read_menu]
    async with new_worker(
        workflows=[TipThroughFunctions], activities=activities, max_cached_workflows=100
    ) as running:
        yield running


@pytest.fixture
def start(worker: Any, sagas: Sagas, world: World, request: pytest.FixtureRequest) -> Any:
    framework = request.node.callspec.params["agent"]
    return lambda runs=1, reads=("add_note", "read_menu"): sagas.client.start_workflow(
        TipThroughFunctions.run,
        args=[framework, world.name, runs, reads],
        id=world.name,
        task_queue=worker.task_queue,
    )


def pay(tip: str, rest: str = "") -> tuple[str, Raw]:
    return "pay", Raw(f'{{"tip": {{{tip}}}{rest}}}')


def thank(name: str) -> tuple[str, dict[str, str]]:
    return "thank", {"name": name}


@run_on(*THIRD_PARTY)
async def test_misread_arguments_reach_no_function(start: Any, model: Scripted, world: World) -> None:
    model.answers = [
        calls(pay('"cents": 1, "timse": 2'), pay('"cents": 42.00'), thank("misread")),
        calls(pay('"cents": 3', ', "shaer": 2')),
        calls(pay('"cents": 4, "times": 1.0', ', "share": 2.5')),
        DONE,
    ]
    await (await start()).result()
    assert world.log == ["tip 10"]


@run_on("pydantic-ai")
async def test_flattened_parameter_is_checked(start: Any, model: Scripted, world: World) -> None:
    model.answers = [calls(("pay_flat", {"cents": 1, "timse": 2}), ("pay_flat", {"cents": 2})), DONE]
    await (await start()).result()
    assert world.log == ["tip 2"]


@run_on(*THIRD_PARTY)
async def test_repeat_is_questioned_once_within_a_run(start: Any, model: Scripted, world: World) -> None:
    one, same, twice = pay('"cents": 1'), pay('"cents": 1, "times": 1'), pay('"cents": 2, "times": 2')
    first_run = [calls(one, same), calls(one), calls(twice), calls(twice), DONE]
    model.answers = [*first_run, calls(one), DONE]
    await (await start(runs=2)).result()
    assert world.log == ["tip 1", "tip 1", "tip 2", "tip 2", "tip 1"]


@run_on(*THIRD_PARTY)
async def test_call_that_the_framework_rejects_holds_a_message_back(
    start: Any, model: Scripted, world: World
) -> None:
    model.answers = [
        calls(thank("unknown"), ("pya", {})),
        calls(thank("malformed"), ("pay", Raw('{"tip": ,,}'))),
        calls(thank("incomplete"), ("pay_flat", {})),
        calls(thank("sorry")),
        DONE,
    ]
    await (await start()).result()
    assert list(world.makes) == ["sorry"]


@run_on(*THIRD_PARTY)
@pytest.mark.parametrize("is_listed", [True, False])
async def test_function_is_judged_by_its_activity(is_listed: bool, start: Any, model: Scripted) -> None:
    model.answers = [calls(("look", {}), ("look", {})), DONE]
    handle = await start(reads=["add_note", *["read_menu"] * is_listed])
    assert set(await handle.result()) == (set() if is_listed else {"read_menu"})
    assert model.heard(1) == ["coffee"] * 2


@run_on("pydantic-ai")
async def test_undeclared_tool_is_refused_without_a_saga_toolset(
    start: Any, model: Scripted, sagas: Sagas
) -> None:
    failure = await sagas.failure(await start(reads=[]))
    assert (model.asked, "AgentRefused" in (failure.type, getattr(failure.cause, "type", None))) == ([], True)
