"""Tools for an agent of the OpenAI Agents SDK, in a workflow with Temporal's integration: `saga_tools(saga, tools)`."""

from __future__ import annotations

from collections.abc import Iterable
from importlib import import_module
from typing import Any

from agents import FunctionTool, Tool
from agents.tool_context import ToolContext

from rescind.agents._messages import Function
from rescind.agents._tool_calls import AgentCalls, Limits
from rescind.contract._catalogue import AnyTool
from rescind.saga import Saga

# Since openai 3.67 Pydantic reads a user's text as an iterator that fails; the model takes the plain JSON as it is.
_asking = import_module("temporalio.openai_agents._invoke_model_activity")
for _name in ("ActivityModelInput", "StreamingActivityModelInput"):
    if _input := getattr(_asking, _name, None):
        _input.__annotations__["input"] = str | list[Any]


def saga_tools(saga: Saga, tools: Iterable[AnyTool], *, limits: Limits | None = None) -> list[Tool]:
    """The tools of an agent that is made in the workflow while a saga is open; each call is a step of it.

    ```python
    async with Saga() as saga:
        done = await Runner.run(Agent(name="ops", tools=saga_tools(saga, TOOLS)), goal)
        await saga.commit()
    ```

    Args:
        saga: The open saga.
        tools: What the model may call.
        limits: How much it may do.
    """
    calls = AgentCalls(saga, tools, limits=limits)
    return [_tool(calls, each) for each in calls.functions]


def _tool(calls: AgentCalls, function: Function) -> FunctionTool:
    async def invoke(context: ToolContext[object], arguments: str) -> str:
        del context
        return await calls.heard(function.name, arguments)

    return FunctionTool(
        name=function.name,
        description=function.description,
        params_json_schema=function.parameters,
        on_invoke_tool=invoke,
        strict_json_schema=function.strict,
    )
