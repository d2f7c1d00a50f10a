"""A scripted model for the scenarios whose old branch depends on how the OpenAI Agents SDK runs its tools."""

import json
from typing import Any

from agents import Agent, Model, ModelProvider, ModelResponse, Usage
from openai.types.responses import ResponseFunctionToolCall, ResponseOutputMessage, ResponseOutputText
from temporalio.exceptions import ApplicationError
from temporalio.openai_agents import OpenAIAgentsPlugin


def make_agent(tools: list[Any], *responses: dict[str, dict[str, Any]]) -> Agent:
    """Return an agent whose model makes these calls, and then answers. An empty response fails."""
    return Agent(name="clerk", instructions=json.dumps(responses), tools=tools)


class _ScriptedModel(Model, ModelProvider):
    def get_model(self, model_name: str | None) -> Model:
        return self

    async def get_response(self, system_instructions: str, input: Any, *_: Any, **__: Any) -> ModelResponse:  # noqa: A002  (the SDK's name)
        responses = json.loads(system_instructions)
        turn = len({item["call_id"].partition(":")[0] for item in input if "call_id" in item})
        if turn == len(responses):
            text = ResponseOutputText(text="done", annotations=[], type="output_text")
            output = [
                ResponseOutputMessage(
                    id="1", content=[text], role="assistant", status="completed", type="message"
                )
            ]
        else:
            output = [
                ResponseFunctionToolCall(
                    call_id=f"{turn}:{name}", name=name, arguments=json.dumps(arguments), type="function_call"
                )
                for name, arguments in responses[turn].items()
            ]
        if not output:
            raise ApplicationError("the model is down", non_retryable=True)
        return ModelResponse(output=output, usage=Usage(), response_id=None)

    def stream_response(self, *_: Any, **__: Any) -> Any:
        raise NotImplementedError


def make_openai_plugins() -> list[Any]:
    return [OpenAIAgentsPlugin(model_provider=_ScriptedModel(), add_temporal_spans=False)]
