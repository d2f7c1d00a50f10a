"""Runs OpenAI Agents SDK tool calls as saga steps, using Temporal's integration."""

from __future__ import annotations

from collections.abc import Iterable

from agents import FunctionTool, Tool
from agents.tool_context import ToolContext

from rescind._temporal_compat import patch_openai_model_input
from rescind.agents._payloads import Function
from rescind.agents._tool_calls import AgentCalls, Limits
from rescind.contract._catalogue import AnyTool
from rescind.saga import Saga

patch_openai_model_input()


def saga_tools(saga: Saga, tools: Iterable[AnyTool], *, limits: Limits | None = None) -> list[Tool]:
    """Return agent tools that run each call as a step of `saga`. Create the agent in workflow code.

    ```python
    async with Saga() as saga:
        done = await Runner.run(Agent(name="ops", tools=saga_tools(saga, TOOLS)), goal)
        await saga.commit()
    ```

    Args:
        saga: The open saga.
        tools: The tools that the model may call.
        limits: Limits on calls, rollbacks and output size.
    """
    calls = AgentCalls(saga, tools, limits=limits)
    return [_to_function_tool(calls, function) for function in calls.functions]


def _to_function_tool(calls: AgentCalls, function: Function) -> FunctionTool:
    async def invoke(context: ToolContext[object], arguments: str) -> str:
        del context
        return await calls.call_or_error_text(function.name, arguments)

    return FunctionTool(
        name=function.name,
        description=function.description,
        params_json_schema=function.parameters,
        on_invoke_tool=invoke,
        strict_json_schema=function.strict,
    )
