"""A tool with which a LangGraph agent asks the user a question. `asking.py` says how to add it to a graph."""

from langchain_core.tools import tool
from langgraph.prebuilt import ToolNode
from langgraph.types import interrupt


@tool
async def ask_user(question: str) -> str:
    """Ask the user a question, and return the answer."""
    return interrupt(question)


ASKING = {"tool_node": ToolNode([ask_user]), "tool_node_options": {"execute_in": "workflow"}}
