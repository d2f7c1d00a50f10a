"""LLM agents whose tool calls are saga steps: a built-in agent loop, and one optional module per framework."""

from rescind.agents._payloads import AgentDone, Function, RunAgentInput
from rescind.agents._tool_calls import AgentCalls, CallFailed, GivenUp, Limits
from rescind.agents._workflow import RunAgent

# Names of earlier releases.
AgentOrder = RunAgentInput

__all__ = [
    "AgentCalls",
    "AgentDone",
    "AgentOrder",
    "CallFailed",
    "Function",
    "GivenUp",
    "Limits",
    "RunAgent",
    "RunAgentInput",
]
