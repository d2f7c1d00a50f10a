"""Runs LangGraph and LangChain tool calls as saga steps, using Temporal's LangGraph integration."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, TypedDict, cast
from weakref import WeakKeyDictionary, proxy

from langchain_core.messages import AIMessage, AnyMessage, BaseMessage, HumanMessage, ToolCall, ToolMessage
from langchain_core.messages.utils import convert_to_messages
from langchain_core.runnables import RunnableConfig
from langchain_core.tools import BaseTool, StructuredTool
from langgraph.graph import END, StateGraph
from langgraph.pregel import Pregel
from temporalio import workflow
from temporalio.langgraph import graph as registered

from rescind.agents._payloads import Function, agent_config_error
from rescind.agents._tool_calls import AgentCalls, GivenUp, Limits, build_function_definitions
from rescind.contract._catalogue import AnyTool
from rescind.saga import Saga
from rescind.saga._saga import saga_of_this_workflow

_State = Mapping[str, Any]


def functions(tools: Iterable[AnyTool]) -> list[dict[str, Any]]:
    """Return function definitions for `model.bind_tools(functions(TOOLS))`."""
    return [
        {
            "type": "function",
            "function": {
                "name": function.name,
                "description": function.description,
                "parameters": function.parameters,
                "strict": function.strict,
            },
        }
        for function in build_function_definitions(tools)
    ]


def add_tools(
    graph: StateGraph[Any, Any, Any, Any],
    tools: Iterable[AnyTool],
    *,
    model: str,
    then: str = END,
    limits: Limits | None = None,
) -> None:
    """Add a `tools` node that runs each tool call in the model's last message as a saga step.

    The model node routes to `tools` whenever it makes a call, even a malformed one, and `tools` routes back.
    Do not use LangGraph's `interrupt()`, which reruns its node. Steps that require approval wait automatically.

    Args:
        graph: A graph whose state has `messages`.
        tools: The tools that the model may call.
        model: Name of the model node.
        then: The next node if the model makes no tool call.
        limits: Limits on calls, rollbacks and output size, per saga.
    """
    catalogue = tuple(tools)
    calls_by_saga: WeakKeyDictionary[Saga, AgentCalls] = WeakKeyDictionary()

    async def node(state: Any) -> dict[str, list[AnyMessage]]:
        saga = saga_of_this_workflow()
        if saga is None:
            problem = "the node `tools` has run outside of a saga"
            raise agent_config_error(problem, "Run the graph in `async with Saga()`")
        if saga not in calls_by_saga:
            # A strong reference from the value would keep the key alive for as long as the graph.
            calls_by_saga[saga] = AgentCalls(cast("Saga", proxy(saga)), catalogue, limits=limits)
        response = _get_last_message(state)
        tool_calls = _get_tool_calls(response)
        outputs = await calls_by_saga[saga].call_all((call["name"], call["args"]) for call in tool_calls)
        results = [
            ToolMessage(output, tool_call_id=call["id"], id=_new_message_id())
            for call, output in zip(tool_calls, outputs, strict=True)
        ]
        return {"messages": [*_repair_malformed_calls(response, tool_calls), *results]}

    async def calls_tools(state: Any) -> str:
        return "tools" if _get_tool_calls(_get_last_message(state)) else then

    graph.add_node("tools", node, metadata={"execute_in": "workflow"})
    graph.add_conditional_edges(model, calls_tools, ["tools", then])
    graph.add_edge("tools", model)


def saga_tools(saga: Saga, tools: Iterable[AnyTool], *, limits: Limits | None = None) -> list[BaseTool]:
    """Return tools for LangChain's `create_agent`. It runs in the workflow, so model requests must use an activity.

    Args:
        saga: The open saga.
        tools: The tools that the model may call.
        limits: Limits on calls, rollbacks and output size.
    """
    calls = AgentCalls(saga, tools, limits=limits)
    return [_to_langchain_tool(calls, function) for function in calls.functions]


async def run_graph(
    graph: str | Pregel[Any, Any, Any, Any], state: str | _State, config: RunnableConfig | None = None
) -> dict[str, Any]:
    """Run a graph in the workflow and return its final state.

    Args:
        graph: A name registered with Temporal's `LangGraphPlugin`, or an agent from `create_agent`.
        state: The goal in natural language, or the initial state.
        config: LangGraph configuration, such as `{"recursion_limit": 50}`.

    Raises:
        ApplicationError: With type `AgentRefused` if the graph cannot run in a workflow. No step was started.
        GivenUp: The graph was interrupted or left a tool call unhandled. The saga undoes all steps.
    """
    compiled = _compile_graph(graph) if isinstance(graph, str) else graph
    final_state = cast("dict[str, Any]", await compiled.ainvoke(_assign_message_ids(state), config))
    if "__interrupt__" in final_state:
        raise GivenUp(
            "its graph stopped at `interrupt()`, which is not supported. Remove it: steps that require approval "
            "wait automatically"
        )
    last = final_state["messages"][-1] if final_state.get("messages") else None
    if isinstance(last, AIMessage) and _get_tool_calls(last):
        raise GivenUp("its last tool call was malformed or not handled")
    return final_state


class _NullCache(dict[str, Any]):
    """Disables the integration's cache, which would skip a node that receives the same input twice."""

    def __bool__(self) -> bool:
        return True

    def __setitem__(self, key: str, value: Any) -> None:
        pass


def _compile_graph(name: str) -> Pregel[Any, Any, Any, Any]:
    graph = registered(name, cache=_NullCache())
    for node, branches in graph.branches.items():
        for path, branch in branches.items():
            if getattr(branch.path, "func", None):  # set only for synchronous conditions
                raise agent_config_error(
                    f"the condition {path} after the node {node} is a `def`, which LangGraph runs in a thread, but "
                    "workflows cannot use threads",
                    "Make it an `async def`",
                )
    return cast("Pregel[Any, Any, Any, Any]", graph.compile())


def _assign_message_ids(state: str | _State) -> _State:
    """Give each message a deterministic ID. LangGraph's random IDs would differ on replay."""
    if isinstance(state, str):
        return {"messages": [HumanMessage(state, id=_new_message_id())]}
    if "messages" not in state:
        return state
    value: list[Any] | str | BaseMessage = state["messages"]
    messages = value if isinstance(value, list) else [value]
    return {**state, "messages": [_ensure_message_id(message) for message in convert_to_messages(messages)]}


def _ensure_message_id(message: BaseMessage) -> BaseMessage:
    return message if message.id else message.model_copy(update={"id": _new_message_id()})


def _new_message_id() -> str:
    return str(workflow.uuid4())


class _RawToolCall(TypedDict):
    """A tool call from a model message. `args` is a string if it could not be parsed."""

    id: str
    name: str
    args: dict[str, Any] | str


def _get_last_message(state: Any) -> Any:
    messages: Any = cast("_State", state)["messages"] if isinstance(state, Mapping) else state.messages
    return messages[-1]


def _get_tool_calls(message: BaseMessage) -> list[_RawToolCall]:
    """Return all of a message's tool calls. Activity serialization moves invalid ones to `additional_kwargs`."""
    if not isinstance(message, AIMessage):
        return []
    calls: list[Any] = [
        *message.tool_calls,
        *message.invalid_tool_calls,
        *message.additional_kwargs.get("invalid_tool_calls", ()),
    ]
    return [
        _RawToolCall(id=call["id"] or "", name=call["name"] or "", args=call["args"] or {}) for call in calls
    ]


def _repair_malformed_calls(response: AIMessage, tool_calls: Sequence[_RawToolCall]) -> list[AnyMessage]:
    """Return a replacement message if a call is malformed. Providers reject tool results that match no call."""
    if all(isinstance(call["args"], dict) for call in tool_calls):
        return []
    calls = [
        ToolCall(
            id=call["id"],
            name=call["name"],
            args=call["args"] if isinstance(call["args"], dict) else {"unreadable": call["args"]},
        )
        for call in tool_calls
    ]
    return [AIMessage(response.content, id=response.id, tool_calls=calls)]


def _to_langchain_tool(calls: AgentCalls, function: Function) -> BaseTool:
    async def call(**arguments: Any) -> str:
        return await calls.call_or_error_text(function.name, arguments)

    return StructuredTool(
        name=function.name, description=function.description, args_schema=function.parameters, coroutine=call
    )
