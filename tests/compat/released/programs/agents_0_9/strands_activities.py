from datetime import timedelta

from temporalio import workflow
from temporalio.strands_agents import TemporalAgent
from temporalio.strands_agents.workflow import activity_as_tool

from model_limits import MAX_TURNS, MODEL_OPTIONS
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
            result = await agent.invoke_async(goal, limits={"turns": MAX_TURNS})
            # At its limit, Strands returns without an outcome.
            outcome = result.structured_output or AgentOutcome(success=False, summary=result.stop_reason)
            outcome.require_success()
            await saga.commit(final=True)
        return outcome.summary
