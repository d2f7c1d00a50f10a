"""Tools for graphs of LangGraph, in a workflow with Temporal's integration: `add_tools`, and `run_graph`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, TypedDict, cast
from weakref import WeakKeyDictionary

from langchain_core.messages import AIMessage, AnyMessage, BaseMessage, HumanMessage, ToolCall, ToolMessage
from langchain_core.messages.utils import convert_to_messages
from langchain_core.runnables import RunnableConfig
from langchain_core.tools import BaseTool, StructuredTool
from langgraph.graph import END, StateGraph
from langgraph.pregel import Pregel
from temporalio import workflow
from temporalio.langgraph import graph as registered

from rescind.agents._messages import Function, refused
from rescind.agents._tool_calls import AgentCalls, GivenUp, Limits, functions_of
from rescind.contract._catalogue import AnyTool
from rescind.saga import Saga
from rescind.saga._saga import saga_of_this_workflow

_State = Mapping[str, Any]


def functions(tools: Iterable[AnyTool]) -> list[dict[str, Any]]:
    """What a model is shown, for `model.bind_tools(functions(TOOLS))`."""
    return [
        {
            "type": "function",
            "function": {
                "name": each.name,
                "description": each.description,
                "parameters": each.parameters,
                "strict": each.strict,
            },
        }
        for each in functions_of(tools)
    ]


def add_tools(
    graph: StateGraph[Any, Any, Any, Any],
    tools: Iterable[AnyTool],
    *,
    model: str,
    then: str = END,
    limits: Limits | None = None,
) -> None:
    """Add the node `tools`, in which each call of the model's last message is a step of the workflow's saga.

    The model's node goes there when it calls for something, also for something that can't be read, and the node goes
    back to it. LangGraph's `interrupt()` has no place in such a graph: its node would run again from its start. A step
    that people have to approve waits for them by itself.

    Args:
        graph: The graph, whose state has `messages`.
        tools: What the model may call.
        model: The model's node.
        then: Where that goes when it calls for nothing.
        limits: How much the model may do in one saga.
    """
    catalogue = tuple(tools)
    calls_of: WeakKeyDictionary[Saga, AgentCalls] = WeakKeyDictionary()

    async def node(state: Any) -> dict[str, list[AnyMessage]]:
        saga = saga_of_this_workflow()
        if saga is None:
            raise refused(
                "the node `tools` has run outside of a saga", "Run the graph in `async with Saga()`"
            )
        if saga not in calls_of:
            calls_of[saga] = AgentCalls(saga, catalogue, limits=limits)
        said = _last(state)
        asked = _asked(said)
        heard = await calls_of[saga].heard_of_all((each["name"], each["args"]) for each in asked)
        answers = [
            ToolMessage(words, tool_call_id=each["id"], id=_new_id())
            for each, words in zip(asked, heard, strict=True)
        ]
        return {"messages": [*_made_readable(said, asked), *answers]}

    async def calls_tools(state: Any) -> str:
        return "tools" if _asked(_last(state)) else then

    graph.add_node("tools", node, metadata={"execute_in": "workflow"})
    graph.add_conditional_edges(model, calls_tools, ["tools", then])
    graph.add_edge("tools", model)


def saga_tools(saga: Saga, tools: Iterable[AnyTool], *, limits: Limits | None = None) -> list[BaseTool]:
    """Tools for LangChain's `create_agent`, all of which runs in the workflow; its model has to ask by an activity.

    Args:
        saga: The open saga.
        tools: What the model may call.
        limits: How much it may do.
    """
    calls = AgentCalls(saga, tools, limits=limits)
    return [_tool(calls, each) for each in calls.functions]


async def run_graph(
    graph: str | Pregel[Any, Any, Any, Any], state: str | _State, config: RunnableConfig | None = None
) -> dict[str, Any]:
    """Run a graph in the workflow, and answer with its last state.

    Args:
        graph: Its name at Temporal's `LangGraphPlugin`, or an agent of `create_agent`.
        state: The goal in words, or the graph's first state.
        config: As LangGraph takes it, such as `{"recursion_limit": 50}`.

    Raises:
        ApplicationError: Of type `AgentRefused`: the graph can't run in a workflow. Nothing was begun.
        GivenUp: The model's last call was not taken up, or the graph waits for somebody; everything is undone.
    """
    compiled = _compiled(graph) if isinstance(graph, str) else graph
    ended = cast("dict[str, Any]", await compiled.ainvoke(_with_ids(state), config))
    if "__interrupt__" in ended:
        raise GivenUp(
            "its graph has stopped at `interrupt()`, which nobody answers here; a step that people have to approve "
            "waits for them by itself"
        )
    last = ended["messages"][-1] if ended.get("messages") else None
    if isinstance(last, AIMessage) and _asked(last):
        raise GivenUp("its last call could not be read, or was not taken up")
    return ended


class _Forgetful(dict[str, Any]):
    """A cache that keeps nothing: the integration's own would answer for a node that gets the same input again."""

    def __bool__(self) -> bool:
        return True

    def __setitem__(self, key: str, value: Any) -> None:
        pass


def _compiled(name: str) -> Pregel[Any, Any, Any, Any]:
    graph = registered(name, cache=_Forgetful())
    for node, branches in graph.branches.items():
        for path, branch in branches.items():
            if getattr(branch.path, "func", None):  # an `async def` alone stands elsewhere
                raise refused(
                    f"the condition {path} after the node {node} is a `def`, which LangGraph runs in a thread, and a "
                    "workflow has none",
                    "Make it an `async def`",
                )
    return cast("Pregel[Any, Any, Any, Any]", graph.compile())


def _with_ids(state: str | _State) -> _State:
    """The state with an id for each message: LangGraph makes up others, and at each replay new ones."""
    if isinstance(state, str):
        return {"messages": [HumanMessage(state, id=_new_id())]}
    if "messages" not in state:
        return state
    given: list[Any] | str | BaseMessage = state["messages"]
    several = given if isinstance(given, list) else [given]
    return {**state, "messages": [_with_id(each) for each in convert_to_messages(several)]}


def _with_id(message: BaseMessage) -> BaseMessage:
    return message if message.id else message.model_copy(update={"id": _new_id()})


def _new_id() -> str:
    return str(workflow.uuid4())


class _Asked(TypedDict):
    """A call in a model's message; its arguments are text where they can't be read."""

    id: str
    name: str
    args: dict[str, Any] | str


def _last(state: Any) -> Any:
    messages: Any = cast("_State", state)["messages"] if isinstance(state, Mapping) else state.messages
    return messages[-1]


def _asked(message: BaseMessage) -> list[_Asked]:
    """The calls of a message; those that can't be read have another place after their way through an activity."""
    if not isinstance(message, AIMessage):
        return []
    calls: list[Any] = [
        *message.tool_calls,
        *message.invalid_tool_calls,
        *message.additional_kwargs.get("invalid_tool_calls", ()),
    ]
    return [_Asked(id=each["id"] or "", name=each["name"] or "", args=each["args"] or {}) for each in calls]


def _made_readable(said: AIMessage, asked: Sequence[_Asked]) -> list[AnyMessage]:
    """The model's message in place of itself where a call can't be read: providers refuse an answer without a call."""
    if all(isinstance(each["args"], dict) for each in asked):
        return []
    calls = [
        ToolCall(
            id=each["id"],
            name=each["name"],
            args=each["args"] if isinstance(each["args"], dict) else {"unreadable": each["args"]},
        )
        for each in asked
    ]
    return [AIMessage(said.content, id=said.id, tool_calls=calls)]


def _tool(calls: AgentCalls, function: Function) -> BaseTool:
    async def call(**arguments: Any) -> str:
        return await calls.heard(function.name, arguments)

    return StructuredTool(
        name=function.name,
        description=function.description,
        args_schema=function.parameters,
        coroutine=call,
    )
