from datetime import timedelta

from agents import Agent, Runner
from temporalio import workflow
from temporalio.openai_agents.workflow import activity_as_tool

import rescind.agents.openai_agents
from model_limits import MAX_TURNS
from rescind import Saga
from rescind.agents import AgentOutcome

with workflow.unsafe.imports_passed_through():
    from activities import charge, reserve, ship

OPTIONS = {"start_to_close_timeout": timedelta(minutes=1)}


@workflow.defn
class Assistant:
    @workflow.run
    async def run(self, goal: str) -> str:
        tools = [activity_as_tool(step, **OPTIONS) for step in (reserve, charge, ship)]
        agent = Agent(name="orders", model="gpt-5.2", tools=tools, output_type=AgentOutcome)
        async with Saga() as saga:
            result = await Runner.run(agent, goal, max_turns=MAX_TURNS)
            result.final_output.require_success()
            await saga.commit(final=True)
        return result.final_output.summary
