"""Rejects an agent's tools if no worker could run them, because their steps would wait indefinitely."""

from collections.abc import Iterable

from temporalio import workflow

from rescind._core.adapters._step_kind import get_step_kind
from rescind._core.contract._tool import AnyTool
from rescind._core.saga._interceptor import find_unregistered_tools
from rescind._core.saga._patches import Marker
from rescind.agents._errors import agent_config_error


def require_registered_tools(tools: Iterable[AnyTool], check_id: str) -> None:
    """Raise `AgentRefused` if the workers of a tool's task queue lack it. `check_id` must be unique in the run.

    The workers change over time, so a failed check writes a marker, which alone decides on replay.
    """
    own_queue = workflow.info().task_queue
    by_queue: dict[str, list[str]] = {}
    for tool in tools:
        by_queue.setdefault(get_step_kind(tool).task_queue or own_queue, []).append(tool.name)
    missing = [
        name if queue == own_queue else f"{name} (on the task queue {queue!r})"
        for queue, names in by_queue.items()
        for name, is_certain in find_unregistered_tools(queue, names).items()
        if is_certain
    ]
    if (missing or workflow.unsafe.is_replaying()) and Marker.UNREGISTERED_TOOLS.is_active(check_id):
        problem = f"the workers of this task queue do not have {', '.join(missing) or 'one of the tools'}"
        raise agent_config_error(problem, "Add the agent's tools to RescindPlugin([...])")
