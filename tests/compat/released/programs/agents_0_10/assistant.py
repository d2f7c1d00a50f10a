from pydantic_ai import Agent, UsageLimits
from pydantic_ai.durable_exec.temporal import PydanticAIWorkflow, TemporalDurability
from temporalio import workflow

from rescind import Saga
from rescind.agents import AgentOutcome
from rescind.agents.pydantic_ai import SagaToolset

with workflow.unsafe.imports_passed_through():
    from model import MODEL
    from model_limits import MAX_REQUESTS, MODEL_OPTIONS
    from toolbox import TOOLS

LIMITS = UsageLimits(request_limit=MAX_REQUESTS)
durability = TemporalDurability(model_activity_config=MODEL_OPTIONS)
agent = Agent(MODEL, name="orders", output_type=AgentOutcome, capabilities=[durability])


@workflow.defn
class Assistant(PydanticAIWorkflow):
    __pydantic_ai_agents__ = [agent]

    @workflow.run
    async def run(self, goal: str) -> str:
        async with Saga() as saga:
            result = await agent.run(goal, toolsets=[SagaToolset(saga, TOOLS)], usage_limits=LIMITS)
            result.output.require_success()
            await saga.commit(final=True)
        return result.output.summary
