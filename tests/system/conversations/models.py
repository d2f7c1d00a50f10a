"""Each framework's model class, as a thin translation of the provider's scripted replies."""

import json
from collections.abc import AsyncIterable, AsyncIterator
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import agents
import pydantic_ai
from langchain_core.messages import AIMessage
from langgraph.graph import START, MessagesState, StateGraph
from openai.types import responses
from pydantic_ai.durable_exec.temporal import TemporalDurability
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, FunctionModel
from temporalio import activity

from rescind.agents import AgentOutcome
from rescind.agents.langgraph import add_tools
from tests.system.applications.program import get_client
from tests.system.conversations.tools import LIMITS, TOOLS

TIMEOUT = {"start_to_close_timeout": timedelta(seconds=15)}


class BadRequest(Exception):
    """A permanent error, with the attribute that the model providers' clients use."""

    status_code = 400


@dataclass
class Reply:
    """Calls, each with an ID, a name and arguments, or else text."""

    calls: list[tuple[str, str, dict[str, Any]]]
    text: str


@activity.defn
async def ask_model(goal: str, outputs: dict[str, str]) -> Reply:
    """Return the next reply of the run that `goal` names, given the output of each call so far."""
    body = {"goal": goal, "outputs": outputs}
    response = await get_client().post(f"/{goal.partition('.')[0]}/model", json=body)
    if response.status_code == 400:
        raise BadRequest("the context is too long")
    return Reply(**response.raise_for_status().json())


async def _respond(messages: list[pydantic_ai.ModelMessage], _: AgentInfo) -> pydantic_ai.ModelResponse:
    goal, *parts = (part for each in messages if each.kind == "request" for part in each.parts)
    reply = await ask_model(
        goal.content,
        {part.tool_call_id: str(part.content) for part in parts if hasattr(part, "tool_call_id")},
    )
    calls = [
        pydantic_ai.ToolCallPart(name.replace("AgentOutcome", "final_result"), arguments, call_id)
        for call_id, name, arguments in reply.calls
    ]
    return pydantic_ai.ModelResponse(calls or [pydantic_ai.TextPart(reply.text)])


async def _stream(messages: list[pydantic_ai.ModelMessage], info: AgentInfo) -> AsyncIterator[Any]:
    for index, part in enumerate((await _respond(messages, info)).parts):
        if part.part_kind == "text":
            yield part.content
        else:
            yield {
                index: DeltaToolCall(part.tool_name, json.dumps(part.args), tool_call_id=part.tool_call_id)
            }


async def _show_events(_: pydantic_ai.RunContext[Any], events: AsyncIterable[Any]) -> None:
    async for _event in events:
        pass


def _build_pydantic_agent(name: str, **options: Any) -> pydantic_ai.Agent[Any, AgentOutcome]:
    return pydantic_ai.Agent(
        FunctionModel(_respond, stream_function=_stream),
        name=name,
        output_type=AgentOutcome,
        capabilities=[TemporalDurability(activity_config=TIMEOUT, **options)],
    )


PYDANTIC_AGENT = _build_pydantic_agent("support")
STREAMING_PYDANTIC_AGENT = _build_pydantic_agent("streaming", event_stream_handler=_show_events)


class OpenAIModel(agents.Model, agents.ModelProvider):
    """Serves every model name."""

    def get_model(self, _: str | None) -> agents.Model:
        return self

    async def get_response(self, **request: Any) -> agents.ModelResponse:
        goal, *items = request["input"]
        reply = await ask_model(
            goal["content"], {each["call_id"]: each["output"] for each in items if "output" in each}
        )
        offered, text, output = {tool.name for tool in request["tools"]}, reply.text, []
        for call_id, name, arguments in reply.calls:
            if name == "AgentOutcome":
                text = json.dumps(arguments)
                continue
            call = responses.ResponseFunctionToolCall(
                type="function_call",
                call_id=call_id,
                name=name if name in offered else name.removeprefix("activity-"),
                arguments=json.dumps(arguments),
            )
            output.append(call)
        content = [responses.ResponseOutputText(type="output_text", text=text, annotations=[])]
        answer = responses.ResponseOutputMessage(
            type="message", id="answer", role="assistant", status="completed", content=content
        )
        return agents.ModelResponse(output or [answer], agents.Usage(), None)

    async def stream_response(self, **request: Any) -> AsyncIterator[Any]:
        response = responses.Response(
            id="response",
            object="response",
            created_at=0,
            model="scripted",
            output=(await self.get_response(**request)).output,
            parallel_tool_calls=True,
            tool_choice="auto",
            tools=[],
        )
        yield responses.ResponseCompletedEvent(
            type="response.completed", sequence_number=0, response=response
        )


async def call_model(state: MessagesState) -> dict[str, Any]:
    """A delegation ends the graph, so that the workflow can run the sub-agent and then resume."""
    goal, *messages = (dict(each) for each in state["messages"])
    outputs = {each["tool_call_id"]: each["content"] for each in messages if each["type"] == "tool"}
    reply = await ask_model(goal["content"], outputs)
    calls = [{"id": call_id, "name": name, "args": arguments} for call_id, name, arguments in reply.calls]
    if calls and calls[0]["name"] == "delegate":
        return {"messages": [AIMessage("", additional_kwargs={"delegation": calls[0]})]}
    return {"messages": [AIMessage(reply.text, tool_calls=calls)]}


def build_graph() -> StateGraph:
    graph = StateGraph(MessagesState)
    graph.add_node("call_model", call_model, metadata={"execute_in": "activity", **TIMEOUT})
    graph.add_edge(START, "call_model")
    add_tools(graph, TOOLS, model="call_model", limits=LIMITS)
    return graph
