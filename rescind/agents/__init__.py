"""Agents whose tool calls are steps of a saga: Rescind's own, and a module for each framework, with an extra."""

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
