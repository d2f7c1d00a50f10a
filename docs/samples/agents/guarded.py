"""Answers politely when a guardrail of the OpenAI Agents SDK stops the agent.

When a guardrail trips or the agent reaches `max_turns`, the SDK raises an error. If that error leaves the saga's block,
the saga rolls back and raises `SagaUndone` in its place. An `except` for the SDK's error therefore works only inside
the block. Catch the error there and roll back yourself, as this workflow does.
"""

from datetime import timedelta

from agents import Agent, GuardrailFunctionOutput, InputGuardrailTripwireTriggered, Runner, input_guardrail
from temporalio import activity, workflow
from temporalio.openai_agents.workflow import activity_as_tool

from model_limits import MAX_REQUESTS
from rescind import Saga
from rescind.agents import AgentOutcome

with workflow.unsafe.imports_passed_through():
    from activities import charge

OPTIONS = {"start_to_close_timeout": timedelta(minutes=1)}


@activity.defn
def moderate(goal: str) -> bool:
    """Return whether the request is forbidden. Register this activity with the worker."""
    return "stolen" in goal


@input_guardrail
async def check_goal(context, agent, goal: str) -> GuardrailFunctionOutput:
    """The guardrail runs while the agent already calls its tools."""
    return GuardrailFunctionOutput(None, await workflow.execute_activity(moderate, goal, **OPTIONS))


@workflow.defn
class Assistant:
    @workflow.run
    async def run(self, goal: str) -> str:
        tools = [activity_as_tool(charge, **OPTIONS)]
        agent = Agent(name="orders", model="gpt-5.2", tools=tools, output_type=AgentOutcome)
        agent.input_guardrails = [check_goal]
        async with Saga(read_only_calls=["moderate"]) as saga:
            try:
                result = await Runner.run(agent, goal, max_turns=MAX_REQUESTS)
            except InputGuardrailTripwireTriggered:
                await saga.rollback()
                return "Sorry, I cannot help with that."
            result.final_output.require_success()
            await saga.commit(final=True)
        return result.final_output.summary
