"""LLM agents whose tool calls are saga steps: a built-in agent loop, and one optional module per framework."""

from rescind.agents._messages import AgentDone, AgentOrder, Function
from rescind.agents._tool_calls import AgentCalls, CallFailed, GivenUp, Limits
from rescind.agents._workflow import RunAgent

__all__ = [
    "AgentCalls",
    "AgentDone",
    "AgentOrder",
    "CallFailed",
    "Function",
    "GivenUp",
    "Limits",
    "RunAgent",
]
