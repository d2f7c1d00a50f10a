"""Requests an agent's next turn from the model. It runs no tool calls."""

import asyncio
from collections.abc import Sequence

from pydantic import JsonValue
from pydantic_ai.direct import model_request
from pydantic_ai.messages import (
    ModelMessage,
    ModelMessagesTypeAdapter,
    ModelRequest,
    ModelRequestPart,
    ModelResponse,
    SystemPromptPart,
    TextPart,
    ToolCallPart,
    ToolReturnPart,
    UserPromptPart,
)
from pydantic_ai.models import ModelRequestParameters
from pydantic_ai.tools import ToolDefinition

from rescind._core.contract._tool import AnyTool
from rescind.agents._payloads import (
    Function,
    ModelToolCall,
    ModelTurnInput,
    ModelTurnResult,
    ToolCallResult,
)
from rescind.planner._llm import (
    InvalidModelResponseError,
    build_model_settings,
    make_model_error,
    open_model_client,
)
from rescind.planner._prompts import build_agent_prompt, format_today

_TODAY_KEY = "rescind_today"
"""Each response stores the run's date, so that "tomorrow" keeps its meaning if the run passes midnight."""


async def request_model_turn(params: ModelTurnInput, catalogue: Sequence[AnyTool]) -> ModelTurnResult:
    """Send the conversation to the model and return its response."""
    offered = {function.name for function in params.functions}
    tools = {name: tool for tool in catalogue if (name := tool.name.replace(".", "-")) in offered}
    metadata = _deserialize_response(params.turns[-1].said).metadata if params.turns else None
    today = (metadata or {}).get(_TODAY_KEY) or format_today()
    instructions = await asyncio.to_thread(build_agent_prompt, tools, today)
    try:
        async with open_model_client(params.model, params.patience) as model:
            response = await model_request(
                model,
                _build_messages(params, instructions),
                model_settings=build_model_settings(params.patience, is_conversation=True),
                model_request_parameters=_build_request_parameters(params.functions),
            )
    except InvalidModelResponseError as error:
        raise make_model_error(f"Invalid response from {params.model}: {error}") from None
    response.metadata = {**(response.metadata or {}), _TODAY_KEY: today}
    (serialized,) = ModelMessagesTypeAdapter.dump_python([response], mode="json")
    calls = [
        ModelToolCall(call=part.tool_call_id, function=part.tool_name, arguments=_get_raw_arguments(part))
        for part in response.parts
        if isinstance(part, ToolCallPart)
    ]
    text = "".join(part.content for part in response.parts if isinstance(part, TextPart))
    return ModelTurnResult(said=serialized, words=text, calls=calls)


def _get_raw_arguments(call: ToolCallPart) -> str:
    """Return the model's raw JSON, even if malformed. `AgentCalls` reports parse errors to the model."""
    return call.args if isinstance(call.args, str) else call.args_as_json_str()


def _build_messages(params: ModelTurnInput, instructions: str) -> list[ModelMessage]:
    messages: list[ModelMessage] = [
        ModelRequest(parts=[SystemPromptPart(instructions), UserPromptPart(params.goal)])
    ]
    for turn in params.turns:
        messages.append(_deserialize_response(turn.said))
        messages.append(ModelRequest(parts=[_tool_result_to_part(result) for result in turn.heard]))
    return messages


def _deserialize_response(serialized: JsonValue) -> ModelResponse:
    (message,) = ModelMessagesTypeAdapter.validate_python([serialized])
    assert isinstance(message, ModelResponse)  # noqa: S101  (this activity serialized it)
    return message


def _tool_result_to_part(result: ToolCallResult) -> ModelRequestPart:
    if not result.call:
        return UserPromptPart(result.words)
    return ToolReturnPart(tool_name=result.function, content=result.words, tool_call_id=result.call)


def _build_request_parameters(functions: Sequence[Function]) -> ModelRequestParameters:
    """Leave strict mode to pydantic-ai, which knows each provider's limits."""
    definitions = [
        ToolDefinition(
            name=function.name,
            description=function.description,
            parameters_json_schema=function.parameters,
        )
        for function in functions
    ]
    return ModelRequestParameters(function_tools=definitions)
