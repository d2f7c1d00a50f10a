"""Workflows in which a graph of LangGraph, or an agent of LangChain, makes things."""

import operator
from datetime import timedelta
from typing import Annotated, Any

from langchain.agents import create_agent
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import (
    AIMessage,
    BaseMessage,
    RemoveMessage,
    ToolMessage,
    messages_from_dict,
    messages_to_dict,
)
from langchain_core.outputs import ChatGeneration, ChatResult
from langchain_core.tools import InjectedToolCallId, tool
from langchain_openai import ChatOpenAI
from langgraph.graph import END, START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from langgraph.types import Command, interrupt
from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.langgraph import graph

from rescind import Saga
from rescind.agents import AgentCalls, AgentOutcome
from rescind.agents.langgraph import add_tools, functions, get_outcome, run_graph, saga_tools
from tests.rescind import toy_world as toy
from tests.rescind.agents.driver import TOOLS, Goal, add_note, drive, lend

ADD_NOTE = tool(add_note)

MODELS: list[Any] = []
"""The scripted model, once a test has said where it is."""


def ask(url: str) -> None:
    """Say where the model is."""
    chat = ChatOpenAI(model="scripted", base_url=url, api_key="none", max_retries=0)
    MODELS[:] = [chat.bind_tools([*functions(TOOLS, chat=True), ADD_NOTE, AgentOutcome])]


@activity.defn
async def ask_model(messages: list[dict[str, Any]]) -> dict[str, Any]:
    """Ask the scripted model."""
    answer = await MODELS[0].ainvoke(messages_from_dict(messages))
    return messages_to_dict([answer])[0]


class ActivityChatModel(BaseChatModel):
    """Asks by an activity."""

    @property
    def _llm_type(self) -> str:
        return "scripted"

    def bind_tools(self, *_: Any, **__: Any) -> ActivityChatModel:
        """The model that is asked knows them."""
        return self

    def _generate(self, *_: Any, **__: Any) -> ChatResult:
        raise NotImplementedError

    async def _agenerate(self, messages: list[BaseMessage], *_: Any, **__: Any) -> ChatResult:
        patience = timedelta(minutes=1)
        said = await workflow.execute_activity(
            ask_model, messages_to_dict(messages), start_to_close_timeout=patience
        )
        return ChatResult(generations=[ChatGeneration(message=messages_from_dict([said])[0])])


async def think(state: MessagesState) -> dict[str, list[AIMessage]]:
    """The model's node."""
    return {"messages": [await MODELS[0].ainvoke(state["messages"])]}


async def think_and_forget(state: MessagesState) -> dict[str, list[BaseMessage]]:
    """As `think`, and the oldest message is forgotten once there are some."""
    answer = await think(state)
    messages: Any = state["messages"]  # plain data in an activity
    return {"messages": [*answer["messages"], *(RemoveMessage(each["id"]) for each in messages[:-4])]}


async def look(state: MessagesState) -> dict[str, list[BaseMessage]]:
    """Looks at the world that the goal names, and says nothing."""
    messages: Any = state["messages"]
    toy.WORLDS[messages[0]["content"]].log.append("look")
    return {"messages": []}


async def ask_a_person(_: MessagesState) -> dict[str, list[BaseMessage]]:
    """Stops the graph as LangGraph does."""
    interrupt("is that right?")
    return {"messages": []}


async def run_inner(state: MessagesState) -> dict[str, Any]:
    """Runs another graph as a node."""
    return await graph("maker").compile().ainvoke(state)


class Shop(MessagesState):
    """A state with a reducer."""

    cart: Annotated[list[str], operator.add]


@tool
def add_to_cart(item: str, call: Annotated[str, InjectedToolCallId]) -> Command:
    """Update the state."""
    return Command(update={"cart": [item], "messages": [ToolMessage("added", tool_call_id=call)]})


async def thank(state: Shop) -> dict[str, list[AIMessage]]:
    """Logs the cart in the world that the goal names, and adds a reply."""
    toy.WORLDS[state["messages"][0]["content"]].log.extend(state["cart"])
    return {"messages": [AIMessage("Thanks.", id="thanks")]}


def where_to(_: MessagesState) -> str:
    """A condition that LangGraph would run in a thread."""
    return END


PATIENCE = {
    "execute_in": "activity",
    "start_to_close_timeout": timedelta(minutes=1),
    "retry_policy": RetryPolicy(initial_interval=timedelta(milliseconds=100)),
}


def new_graphs() -> dict[str, StateGraph[Any, Any, Any, Any]]:
    """A model and its tools in a loop, and graphs with what others stumble over; Temporal's plugin changes them."""
    graphs = {
        name: StateGraph(MessagesState) for name in ("maker", "forgetful", "twice", "asking", "threaded")
    }
    for name in ("maker", "forgetful", "asking"):
        node = think_and_forget if name == "forgetful" else think
        graphs[name].add_node("model", node, metadata=dict(PATIENCE))
        graphs[name].add_edge(START, "model")
    graphs["asking"].add_node("ask", ask_a_person, metadata={"execute_in": "workflow"})
    for name in ("maker", "forgetful", "asking"):
        then = "ask" if name == "asking" else END
        add_tools(graphs[name], TOOLS, model="model", then=then, tool_node=ToolNode([ADD_NOTE]))
    graphs["outer"] = StateGraph(MessagesState).add_node(
        "inner", run_inner, metadata={"execute_in": "workflow"}
    )
    graphs["outer"].add_edge(START, "inner")
    graphs["shop"] = (
        StateGraph(Shop).add_node("model", think, metadata=dict(PATIENCE)).add_edge(START, "model")
    )
    graphs["shop"].add_node("thank", thank, metadata=dict(PATIENCE))
    add_tools(graphs["shop"], TOOLS, model="model", then="thank", tool_node=ToolNode([add_to_cart]))
    for name in ("twice", "threaded"):
        graphs[name].add_node("look", look, metadata=dict(PATIENCE))
        graphs[name].add_edge(START, "look")
    graphs["twice"].add_node("again", look, metadata=dict(PATIENCE))
    graphs["twice"].add_edge("look", "again")
    graphs["threaded"].add_conditional_edges("look", where_to)
    return graphs


async def _run_turn(saga: Saga, goal: Goal) -> AgentOutcome:
    AgentCalls(saga, goal.list_tools(ADD_NOTE), limits=goal.limits)  # the graph has no limits, so these apply
    if goal.has_sub_agent:
        return await run_lead_agent(saga, goal)
    return get_outcome(await run_graph(goal.graph, goal.words, {"recursion_limit": 2 * goal.requests}))


async def run_lead_agent(saga: Saga, goal: Goal) -> AgentOutcome:
    """Run a LangChain agent whose tool `helper` runs the graph."""

    @tool
    async def helper(input: str) -> str:  # noqa: A002
        """Delegate, and report a failure as text."""
        try:
            return get_outcome(await run_graph("maker", input)).summary
        except Exception as error:  # noqa: BLE001
            return str(error)

    tools = [*saga_tools(saga, TOOLS), helper, ADD_NOTE, tool(lend)]
    lead = create_agent(ActivityChatModel(), tools=tools, response_format=AgentOutcome)
    return get_outcome(await run_graph(lead, goal.words, {"recursion_limit": 2 * goal.requests}))


@workflow.defn
class MakeByGraph:
    """Everything that the graph makes, or nothing."""

    @workflow.run
    async def run(self, goal: Goal) -> str:
        return await drive(goal, _run_turn)


@workflow.defn
class MakeByChain:
    """The same with LangChain's `create_agent`, which runs in the workflow."""

    @workflow.run
    async def run(self, goal: Goal) -> str:
        return await drive(goal, run_lead_agent)
