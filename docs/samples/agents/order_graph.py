"""A LangGraph graph that offers the tools of `toolbox.py` to a model, and runs each tool call as a saga step.

It needs the package `langchain-openai`. `help("rescind.agents.langgraph")` says how to use another model provider, and
how to extend the graph.
"""

from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph

from model_limits import MODEL_OPTIONS
from rescind.agents import AgentOutcome
from rescind.agents.langgraph import add_tools, functions
from toolbox import TOOLS

INSTRUCTIONS = "Always end by calling AgentOutcome. A reply in plain text undoes all of your work."

# Create the client once: a discarded client closes itself on whichever event loop is running.
model = ChatOpenAI(model="gpt-5.2").bind_tools([*functions(TOOLS), AgentOutcome])


async def call_model(state: MessagesState) -> dict:
    return {"messages": [await model.ainvoke([("system", INSTRUCTIONS), *state["messages"]])]}


graph = StateGraph(MessagesState)
graph.add_node("call_model", call_model, metadata={"execute_in": "activity", **MODEL_OPTIONS})
graph.add_edge(START, "call_model")
add_tools(graph, TOOLS, model="call_model")  # adds the `tools` node and its edges
