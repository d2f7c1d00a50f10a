"""A workflow in which an agent of the OpenAI Agents SDK makes things."""

from agents import Agent, Runner
from temporalio import workflow

from rescind import Saga
from rescind.agents import Limits
from rescind.agents.openai_agents import saga_tools
from tests.rescind.agents.scenarios import Goal

with workflow.unsafe.imports_passed_through():
    from tests.rescind import toy_world as toy


@workflow.defn
class MakeByOpenAI:
    """Everything that the agent makes, or nothing."""

    @workflow.run
    async def run(self, goal: Goal) -> str:
        """Let the agent make things; answer with its last words."""
        async with Saga() as saga:
            tools = saga_tools(saga, toy.TOOLS, limits=Limits(calls=goal.calls))
            maker = Agent(name="maker", model="scripted", tools=tools)
            done = await Runner.run(maker, goal.words, max_turns=goal.requests)
            await saga.commit()
        return str(done.final_output)
