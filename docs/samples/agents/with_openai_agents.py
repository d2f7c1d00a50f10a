"""Runs an agent of the OpenAI Agents SDK in a saga.

`help("rescind.agents.openai_agents")` describes the worker's setup.
"""

from agents import Agent, Runner
from temporalio import workflow

from model_limits import MAX_REQUESTS
from rescind import Saga
from rescind.agents import AgentOutcome
from rescind.agents.openai_agents import saga_tools

with workflow.unsafe.imports_passed_through():
    from toolbox import TOOLS


@workflow.defn
class Assistant:
    @workflow.run
    async def run(self, goal: str) -> str:
        async with Saga() as saga:
            tools = saga_tools(saga, TOOLS)
            agent = Agent(name="orders", model="gpt-5.2", tools=tools, output_type=AgentOutcome)
            result = await Runner.run(agent, goal, max_turns=MAX_REQUESTS)
            result.final_output.require_success()
            await saga.commit(final=True)
        return result.final_output.summary
