from agents import Agent, Runner, Tool, function_tool

from model_limits import MAX_TURNS
from rescind import Saga


def delegate_to(agent: Agent, saga: Saga) -> Tool:
    @function_tool
    async def delegate(task: str) -> str:
        """Hand a task to a colleague. If it fails, the colleague's work is undone."""
        async with saga.savepoint():  # the parent model receives any error as text
            outcome = (await Runner.run(agent, task, max_turns=MAX_TURNS)).final_output
            outcome.require_success()
        return outcome.summary

    return delegate
