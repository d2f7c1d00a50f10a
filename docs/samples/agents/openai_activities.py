"""Offers three `undoable` activities to an OpenAI agent with Temporal's `activity_as_tool`. It calls a real model.

To run the workflow, install Rescind's `openai-agents` extra, and save this file as `assistant.py` in the project from
the manual's page "AI agents". In that project's `agent_worker.py`, replace pydantic-ai's plugin with
`OpenAIAgentsPlugin(model_params=MODEL_PARAMS)` from `temporalio.openai_agents`. `MODEL_PARAMS` has your timeouts and
retries for model requests, and is defined in `model_params.py`.
"""

from datetime import timedelta

from agents import Agent, Runner
from temporalio import workflow
from temporalio.openai_agents.workflow import activity_as_tool

from model_limits import MAX_REQUESTS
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
            result = await Runner.run(agent, goal, max_turns=MAX_REQUESTS)
            result.final_output.require_success()
            await saga.commit(final=True)
        return result.final_output.summary
