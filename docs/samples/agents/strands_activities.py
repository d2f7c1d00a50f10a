"""Offers three `undoable` activities to a Strands agent with Temporal's `activity_as_tool`. It calls a real model.

To run the workflow, install `temporalio-strands-agents` and `openai`, and save this file as `assistant.py` in the
project from the manual's page "AI agents". In that project's `agent_worker.py`, replace pydantic-ai's plugin with
`StrandsPlugin(models={"gpt": lambda: OpenAIModel(model_id="gpt-5.2")})`. Import `StrandsPlugin` from
`temporalio.strands_agents`, and `OpenAIModel` from `strands.models.openai`.

Version 0.1 of `temporalio-strands-agents` requires an older MCP library, so it cannot be installed beside Rescind's
extra `mcp`.

When a model request fails in Strands, the saga rolls back, but the error is not always a `SagaUndone`. To handle every
error of a failed request, catch Temporal's `FailureError` around the saga's block.
"""

from datetime import timedelta

from temporalio import workflow
from temporalio.strands_agents import TemporalAgent
from temporalio.strands_agents.workflow import activity_as_tool

from model_limits import MAX_REQUESTS, MODEL_OPTIONS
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
        options = {**MODEL_OPTIONS, "heartbeat_timeout": timedelta(seconds=30)}
        agent = TemporalAgent(model="gpt", tools=tools, structured_output_model=AgentOutcome, **options)
        async with Saga() as saga:
            result = await agent.invoke_async(goal, limits={"turns": MAX_REQUESTS})
            # At its limit, Strands returns without an outcome.
            outcome = result.structured_output or AgentOutcome(success=False, summary=result.stop_reason)
            outcome.require_success()
            await saga.commit(final=True)
        return outcome.summary
