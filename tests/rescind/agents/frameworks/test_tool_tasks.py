"""A tool function's tasks are held back like the function itself, and a run's hooks are not."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import agents
import pytest
from langchain.agents import create_agent
from langchain_core.callbacks import AsyncCallbackHandler
from langchain_core.tools import tool
from pydantic_ai import Tool
from pydantic_ai.capabilities import AbstractCapability
from pydantic_ai.durable_exec.temporal import PydanticAIWorkflow
from pydantic_ai.toolsets import FunctionToolset
from temporalio import workflow
from temporalio.exceptions import TemporalError

from embedded.scripted_model import Scripted, calls
from rescind import Saga
from rescind.agents import AgentCalls, AgentOutcome
from rescind.agents.langgraph import run_graph
from rescind.agents.pydantic_ai import SagaToolset
from tests.rescind import toy_world as toy
from tests.rescind.agents.agent_workflows import maker
from tests.rescind.agents.frameworks.conftest import THIRD_PARTY, Agent, run_on
from tests.rescind.agents.graph_workflows import ActivityChatModel
from tests.rescind.agents.scenarios import DONE
from tests.rescind.conftest import NewWorker
from tests.rescind.sagas import Sagas
from tests.rescind.toy_world import World

pytestmark = run_on(*THIRD_PARTY)

Hook = Callable[[str], Awaitable[None]]


async def run_openai(saga: Saga, function: Any, hook: Hook) -> None:
    class Hooks(agents.RunHooks):
        async def on_tool_start(self, *_: Any) -> None:
            await hook("before")

    class AgentHooks(agents.AgentHooks):
        async def on_end(self, *_: Any) -> None:
            await hook("after")

    tools = [agents.function_tool(function)]
    agent = agents.Agent(
        name="a", model="scripted", tools=tools, hooks=AgentHooks(), output_type=AgentOutcome
    )
    await agents.Runner.run(agent, "go", hooks=Hooks())


async def run_pydantic_ai(saga: Saga, function: Any, hook: Hook) -> None:
    class Hooks(AbstractCapability[Any]):
        async def before_tool_execute(self, ctx: Any, *, args: Any, **_: Any) -> Any:
            await hook("before")
            return args

        async def after_tool_execute(self, ctx: Any, *, result: Any, **_: Any) -> Any:
            await hook("after")
            return result

    own = FunctionToolset([Tool(function, durable=False)], id="own")
    await maker.run("go", toolsets=[SagaToolset(saga, []), own], capabilities=[Hooks()])


async def run_langchain(saga: Saga, function: Any, hook: Hook) -> None:
    class Hooks(AsyncCallbackHandler):
        async def on_tool_start(self, *_: Any, **__: Any) -> None:
            await hook("before")

        async def on_tool_end(self, *_: Any, **__: Any) -> None:
            await hook("after")

    agent = create_agent(ActivityChatModel(), tools=[tool(function)], response_format=AgentOutcome)
    await run_graph(agent, "go", {"callbacks": [Hooks()]})


RUNNERS = {"openai": run_openai, "pydantic-ai": run_pydantic_ai, "langgraph": run_langchain}


class Actions:
    """The bodies of the tool function."""

    def __init__(self, saga: Saga, world: str, runner: Any) -> None:
        self.saga, self.world, self.runner, self.tasks = saga, world, runner, []
        self.told = []
        self.model = AgentCalls(saga, [toy.MAKE_THING, toy.TELL_WORLD])

    async def act(self, action: str, name: str) -> str:
        """Run an action."""
        with suppress(TemporalError, ExceptionGroup):
            await getattr(self, action)(name)
        return "ok"

    async def book(self, name: str) -> None:
        await self.saga.step(toy.MAKE_THING, toy.MakeThing(world=self.world, name=name))

    async def tell(self, name: str) -> None:
        with suppress(TemporalError):
            await self.saga.step(toy.TELL_WORLD, toy.MakeThing(world=self.world, name=name))

    async def ask(self, function: str, name: str) -> None:
        await self.model.call_or_error_text(f"toy-{function}", {"world": self.world, "name": name})

    async def book_in_task(self, name: str) -> None:
        await asyncio.wait_for(self.book(name), 600)

    async def tell_in_tasks(self, name: str) -> None:
        self.tasks.append(asyncio.create_task(self.tell(f"{name} unawaited")))
        async with asyncio.TaskGroup() as group:
            group.create_task(self.tell(f"{name} group"))
            await asyncio.gather(self.tell(f"{name} gather"), asyncio.wait_for(self.tell(name), 600))

    async def tell_later(self, name: str) -> None:
        self.tasks.append(asyncio.create_task(self.tell(name)))

    async def await_reply_later(self, name: str) -> None:
        async def hold() -> None:
            async with self.saga.savepoint():
                await self.book(name)
                await workflow.wait_condition(lambda: len(self.told) > 0)

        self.tasks.append(asyncio.create_task(hold()))
        await workflow.wait_condition(
            lambda: any(step.tool == toy.MAKE_THING.name for step in self.saga.report().steps)
        )

    async def tell_and_note(self, name: str) -> None:
        await self.tell(name)
        self.told.append(name)

    async def fall_back(self, name: str) -> None:
        for book in (self.book, self.book_in_task):
            with suppress(TemporalError):
                await book("sold_out")
        email = asyncio.create_task(self.tell(f"{name} awaited"))
        async with self.saga.savepoint():
            await email
        await asyncio.gather(self.tell(name))

    async def fall_back_with_calls(self, name: str) -> None:
        await self.ask("make_thing", "sold_out")
        await asyncio.gather(self.ask("tell_world", name))

    async def gather_a_response(self, name: str) -> None:
        await asyncio.gather(self.ask("make_thing", "sold_out"), self.ask("tell_world", name))

    async def delegate(self, _: str) -> None:
        await self.runner(self.saga, self.act, self.ignore)

    async def ignore(self, _: str) -> None: ...

    async def book_in_own_saga(self, name: str) -> None:
        async with Saga(key="own", approved=[toy.TELL_WORLD]) as saga:
            inner = Actions(saga, self.world, self.runner)
            await asyncio.gather(inner.book("sold_out"), inner.tell(name), return_exceptions=True)
            AgentOutcome(success=True, summary="").require_success()
            await saga.commit()


@workflow.defn(sandboxed=False)
class ActInTasks(PydanticAIWorkflow):
    """Runs an agent whose only tool is `Actions.act`. After a step in doubt, its hooks send messages."""

    __pydantic_ai_agents__ = [maker]  # noqa: RUF012  (pydantic-ai reads it so)

    @workflow.run
    async def run(self, framework: str, world: str, has_doubt: bool) -> None:
        async def hook(name: str) -> None:
            await asyncio.gather(actions.tell(name))

        async with Saga(approved=[toy.TELL_WORLD], read_only_calls=["act"], undoable_only=False) as saga:
            actions = Actions(saga, world, RUNNERS[framework])
            if has_doubt:
                with suppress(TemporalError):
                    await saga.step(toy.MAKE_BLIND, toy.MakeThing(world=world, name="lost"))
            await actions.runner(saga, actions.act, hook if has_doubt else actions.ignore)
            await asyncio.gather(*actions.tasks)
            AgentOutcome(success=True, summary="").require_success()
            await saga.commit()


@pytest.fixture
async def worker(agent: Agent, new_worker: NewWorker, world: World) -> Any:
    world.plan |= {"make sold_out": ["refuse"] * 99, "make lost": ["lose_reply"]}
    async with new_worker(
        workflows=[ActInTasks], activities=agent.activities, max_cached_workflows=100
    ) as running:
        yield running


@pytest.fixture
def start(worker: Any, sagas: Sagas, world: World, request: pytest.FixtureRequest) -> Any:
    framework = request.node.callspec.params["agent"]
    return lambda *, has_doubt: sagas.client.start_workflow(
        ActInTasks.run,
        args=[framework, world.name, has_doubt],
        id=world.name,
        task_queue=worker.task_queue,
    )


def act(action: str, name: str) -> tuple[str, dict[str, str]]:
    return "act", {"action": action, "name": name}


async def test_tasks_are_held_back_only_by_a_failure_that_their_function_has_not_seen(
    start: Any, model: Scripted, world: World
) -> None:
    model.answers = [
        calls(act("book", "sold_out"), act("tell_in_tasks", "a"), act("tell_later", "b")),
        calls(act("book_in_task", "sold_out"), act("tell", "c")),
        calls(act("gather_a_response", "d")),
        calls(act("delegate", "")),
        calls(act("book", "sold_out"), act("tell_in_tasks", "e")),
        DONE,
        calls(act("fall_back", "other")),
        calls(act("fall_back_with_calls", "apology")),
        calls(act("book_in_own_saga", "own")),
        calls(act("book", "room"), act("tell_in_tasks", "ok")),
        DONE,
    ]
    await (await start(has_doubt=False)).result()
    told = ["ok", "ok gather", "ok group", "ok unawaited"]
    assert sorted(world.makes) == ["apology", *told, "other", "other awaited", "own", "room"]


async def test_step_in_doubt_stops_the_tasks_of_a_function_but_not_the_hooks(
    start: Any, model: Scripted, world: World, sagas: Sagas
) -> None:
    model.answers = [calls(act("book_in_task", "again"), act("tell_in_tasks", "paid")), DONE]
    await sagas.failure(await start(has_doubt=True))
    assert sorted(world.makes) == ["after", "before", "lost"]


async def test_task_that_outlives_its_function_holds_nothing_back(
    start: Any, model: Scripted, world: World
) -> None:
    model.answers = [calls(act("await_reply_later", "room"), act("tell_and_note", "link")), DONE]
    await (await start(has_doubt=False)).result()
    assert sorted(world.makes) == ["link", "room"]
