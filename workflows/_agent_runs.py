"""An old import path, which the `worker.py` of earlier releases uses."""

from command_line._agent_workflows import ExecutePlanWithNotices, RunAgentWithNotices

__all__ = ["ExecutePlanWithNotices", "RunAgentWithNotices"]
