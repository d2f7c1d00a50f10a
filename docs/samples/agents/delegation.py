"""Lets a parent agent of the OpenAI Agents SDK continue after its sub-agent has failed.

If you offer a sub-agent with the SDK's `Agent.as_tool`, and it fails after one of its steps took effect, Rescind rolls
the whole saga back. Failing means that the sub-agent reports `success=False`, raises an error or times out. To let the
parent continue instead, replace `as_tool` with `delegate_to`. It runs the sub-agent in a savepoint, a block that undoes
only its own steps when it fails.

In pydantic-ai and LangChain, an error in a tool function ends the parent's run too. In those frameworks, put a `try`
around the savepoint, catch the `GivenUp` error that `require_success()` raises, and return its text to the model.
"""

from agents import Agent, Runner, Tool, function_tool

from model_limits import MAX_REQUESTS
from rescind import Saga


def delegate_to(agent: Agent, saga: Saga) -> Tool:
    @function_tool
    async def delegate(task: str) -> str:
        """Hand a task to a colleague. If it fails, the colleague's work is undone."""
        async with saga.savepoint():  # the parent model receives any error as text
            outcome = (await Runner.run(agent, task, max_turns=MAX_REQUESTS)).final_output
            outcome.require_success()
        return outcome.summary

    return delegate
