"""Tools for an agent of pydantic-ai, in a workflow with Temporal's integration: `SagaToolset(saga, tools)`."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from importlib import import_module
from typing import Any

from pydantic_ai import RunContext, ToolDefinition
from pydantic_ai.exceptions import ToolFailed
from pydantic_ai.toolsets import AbstractToolset, ToolsetTool
from pydantic_core import SchemaValidator, core_schema

from rescind.agents._tool_calls import AgentCalls, CallFailed, Limits
from rescind.contract._catalogue import AnyTool
from rescind.saga import Saga

# pydantic-ai would import these in the workflow otherwise, where Temporal's sandbox breaks the clients' libraries.
_CLIENTS = (
    "pydantic_ai.mcp",
    "pydantic_ai.models.openai",
    "openai.resources.chat",
    "openai.resources.responses",
)
for _module in _CLIENTS:
    with suppress(ImportError):
        import_module(_module)

_OBJECT = SchemaValidator(core_schema.dict_schema(core_schema.str_schema()))


class SagaToolset(AbstractToolset[Any]):
    """The tools that an agent may use while a saga is open; each call is a step of it.

    ```python
    async with Saga() as saga:
        done = await agent.run(goal, toolsets=[SagaToolset(saga, TOOLS)])
        await saga.commit()
    ```

    pydantic-ai's integration runs other people's toolsets in the workflow, where steps are made.

    Args:
        saga: The open saga.
        tools: What the model may call.
        limits: How much it may do.
    """

    def __init__(self, saga: Saga, tools: Iterable[AnyTool], *, limits: Limits | None = None) -> None:
        self._calls = AgentCalls(saga, tools, limits=limits)

    @property
    def id(self) -> str:
        """The toolset's name in logs."""
        return "rescind"

    async def get_tools(self, ctx: RunContext[Any]) -> dict[str, ToolsetTool[Any]]:
        """The functions as pydantic-ai shows them to the model."""
        del ctx
        return {
            each.name: ToolsetTool(
                toolset=self,
                tool_def=ToolDefinition(
                    name=each.name,
                    description=each.description,
                    parameters_json_schema=each.parameters,
                    strict=each.strict or None,
                    sequential=each.alone,
                ),
                max_retries=3,
                args_validator=_OBJECT,
            )
            for each in self._calls.functions
        }

    async def call_tool(
        self, name: str, tool_args: dict[str, Any], ctx: RunContext[Any], tool: ToolsetTool[Any]
    ) -> str:
        """Do what the model calls for."""
        del ctx, tool
        try:
            return await self._calls.call(name, tool_args)
        except CallFailed as failed:
            raise ToolFailed(str(failed)) from None
