"""Explains the mistakes that would otherwise stall a saga, or leave a call without its undo, in silence."""

from __future__ import annotations

import asyncio

from temporalio import workflow

from rescind._temporal_compat import keep_as_task_failure

CATALOGUE_EXTERN_FUNCTION = "rescind_catalogue"
"""Returns the worker's tools. Every worker and replayer with the plugin has it."""

_MISSING_PLUGIN_MESSAGE = (
    "This workflow opens a saga, but its worker has no RescindPlugin. This worker runs none of its steps, and the "
    "workflow waits. Pass Client.connect(..., plugins=[RescindPlugin(...)]) to the worker; the workflow then continues"
)

_warned_calls: set[tuple[str, str]] = set()


async def require_plugin() -> None:
    """Fail the workflow task unless the worker has the plugin. Temporal discards its commands and retries it.

    The error is raised by a wait condition, where the workflow cannot catch it. A replay has no effects, so it proceeds
    up to the first new workflow task, which a `Replayer` never reaches.
    """
    if CATALOGUE_EXTERN_FUNCTION in workflow.extern_functions():
        return
    error = RuntimeError(_MISSING_PLUGIN_MESSAGE)
    keep_as_task_failure(error)

    def raise_unless_replaying() -> bool:
        if workflow.unsafe.is_replaying():
            return False
        raise error

    guard = asyncio.create_task(workflow.wait_condition(raise_unless_replaying))
    if not workflow.unsafe.is_replaying():
        await guard
    # Replaying an `undoable` call fails first, as non-determinism. `workflow.logger` would be silent during a replay.
    workflow.logger.base_logger.warning(
        "Replaying a saga without RescindPlugin. If that fails as non-deterministic, add the plugin"
    )


def warn_about_call_outside_saga(name: str) -> None:
    """Warn, once per process and workflow type, that a call with a declared undo is not a step."""
    workflow_type = workflow.info().workflow_type
    is_system_call = workflow_type.startswith("rescind.")
    if workflow.unsafe.is_replaying() or is_system_call or (workflow_type, name) in _warned_calls:
        return
    _warned_calls.add((workflow_type, name))
    workflow.logger.warning(
        f"{workflow_type} calls the undoable {name} outside a saga block, so the call runs as usual and will not be "
        "undone. To undo it on failure, move the call into `async with Saga()`"
    )


def log_paused_saga(error: BaseException) -> None:
    """Explain why an uncaught exception that is not a workflow failure causes no rollback."""
    name = type(error).__name__
    workflow.logger.error(
        f"{name} is not a workflow failure, so the saga is paused with its effects applied. Temporal retries the "
        "workflow task, and the saga continues once the code is fixed. To roll back instead, raise ApplicationError, "
        f"or set @workflow.defn(failure_exception_types=[{name}])"
    )


def warn_about_missing_tool(tool: str, task_queue: str) -> None:
    """Explain why a step cannot start."""
    workflow.logger.warning(
        f"no worker on the task queue {task_queue!r} is known to have the tool {tool}, so the step waits for one. Add "
        "the tool to RescindPlugin([...]) and restart the worker"
    )
