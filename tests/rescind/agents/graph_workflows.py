"""A workflow in which a graph of LangGraph makes things."""

from datetime import timedelta
from typing import Any

from langchain_core.messages import AIMessage, BaseMessage, RemoveMessage
from langchain_openai import ChatOpenAI
from langgraph.graph import END, START, MessagesState, StateGraph
from langgraph.types import interrupt
from temporalio import workflow
from temporalio.common import RetryPolicy

from rescind import Saga
from rescind.agents.langgraph import add_tools, functions, run_graph
from tests.rescind.agents.scenarios import Goal

with workflow.unsafe.imports_passed_through():
    from tests.rescind import toy_world as toy

MODELS: list[Any] = []
"""The scripted model, once a test has said where it is."""


def ask(url: str) -> None:
    """Say where the model is."""
    chat = ChatOpenAI(model="scripted", base_url=url, api_key="none", max_retries=0)
    MODELS[:] = [chat.bind_tools(functions(toy.TOOLS))]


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


def where_to(_: MessagesState) -> str:
    """A condition that LangGraph would run in a thread."""
    return END


PATIENCE = {
    "execute_in": "activity",
    "start_to_close_timeout": timedelta(minutes=1),
    "retry_policy": RetryPolicy(initial_interval=timedelta(milliseconds=100), maximum_attempts=2),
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
        add_tools(graphs[name], toy.TOOLS, model="model", then="ask" if name == "asking" else END)
    for name in ("twice", "threaded"):
        graphs[name].add_node("look", look, metadata=dict(PATIENCE))
        graphs[name].add_edge(START, "look")
    graphs["twice"].add_node("again", look, metadata=dict(PATIENCE))
    graphs["twice"].add_edge("look", "again")
    graphs["threaded"].add_conditional_edges("look", where_to)
    return graphs


@workflow.defn
class MakeByGraph:
    """Everything that the graph makes, or nothing."""

    @workflow.run
    async def run(self, goal: Goal) -> str:
        """Run the graph; answer with its last words."""
        async with Saga() as saga:
            done = await run_graph(goal.graph, goal.words, {"recursion_limit": 2 * goal.requests})
            await saga.commit()
        return str(done["messages"][-1].content)
