"""Rejects an agent's tools if no worker could run them, because their steps would wait indefinitely."""

from collections.abc import Iterable

from temporalio import workflow

from rescind._core.saga._interceptor import find_unregistered_tools
from rescind._core.saga._patches import Marker
from rescind.agents._errors import agent_config_error


def require_registered_tools(tools: Iterable[str], check_id: str) -> None:
    """Raise `AgentRefused` if the workers of this task queue lack a tool. `check_id` must be unique in the run.

    The workers change over time, so a failed check writes a marker, which alone decides on replay.
    """
    unregistered = find_unregistered_tools(workflow.info().task_queue, list(tools))
    missing = [tool for tool, is_certain in unregistered.items() if is_certain]
    if (missing or workflow.unsafe.is_replaying()) and Marker.UNREGISTERED_TOOLS.is_active(check_id):
        problem = f"the workers of this task queue do not have {', '.join(missing) or 'one of the tools'}"
        raise agent_config_error(problem, "Add the agent's tools to RescindPlugin([...])")
